package scsi

import "slices"

// modeState holds a unit's changeable mode parameters, shared by all I_T nexuses. It is immutable
// once published, and is saved as a modeRecord.
type modeState struct {
	writeCache        bool // WCE, caching page
	descriptorSense   bool // D_SENSE, control page
	softwareProtect   bool // SWP, control page
	taskAbortedStatus bool // TAS, control page

	ownThresholds bool // MODE SELECT has replaced the default thresholds
	thresholds    [thresholdCount]spaceThreshold
}

// defaultModes sets TAS. Linux repeats a command that ends with TASK ABORTED. If a command gets no
// response, Linux answers the timeout with a reset of its own, which drops the commands of the next host.
func defaultModes(o *UnitOptions) *modeState {
	return &modeState{writeCache: !o.NoWriteCache, taskAbortedStatus: true}
}

// Mode page codes (SPC-4 §7.5, SBC-3 §6.5).
const (
	pageRecovery   = 0x01
	pageCaching    = 0x08
	pageControl    = 0x0A
	pageExceptions = 0x1C
	pageAll        = 0x3F
)

// modeBit is one changeable bit: its place in the page and in modeState.
type modeBit struct {
	byte  int
	mask  byte
	value func(*modeState) *bool
}

// modePage describes a mode page or subpage. It has either fixed (the page's bytes, header
// included) and bits, or render and apply.
type modePage struct {
	code, sub byte
	thin      bool // on thin units only
	fixed     []byte
	bits      []modeBit
	render    func(lu *LogicalUnit, control byte) []byte
	// apply stores a page from MODE SELECT in m, or returns the index of an invalid byte.
	apply func(lu *LogicalUnit, m *modeState, page []byte) (field int, ok bool)
}

// modePages are the mode pages in the order of page 3Fh.
var modePages = []modePage{
	{code: pageRecovery, fixed: []byte{pageRecovery, 0x0A, 11: 0}},
	{code: pageCaching, fixed: []byte{pageCaching, 0x12, 19: 0}, bits: []modeBit{
		{2, 0x04, func(m *modeState) *bool { return &m.writeCache }},
	}},
	{
		// GLTSD; unrestricted reordering allowed; busy timeout unlimited.
		code:  pageControl,
		fixed: []byte{pageControl, 0x0A, 0x02, 0x10, 0, 0, 0, 0, 0xFF, 0xFF, 0, 0},
		bits: []modeBit{
			{2, 0x04, func(m *modeState) *bool { return &m.descriptorSense }},
			{4, 0x08, func(m *modeState) *bool { return &m.softwareProtect }},
			{5, 0x40, func(m *modeState) *bool { return &m.taskAbortedStatus }},
		},
	},
	{code: pageExceptions, fixed: []byte{pageExceptions, 0x0A, 0x08, 11: 0}}, // DEXCPT
	{
		code: pageExceptions, sub: 0x02, thin: true,
		render: renderThresholds, apply: (*LogicalUnit).applyThresholds,
	},
}

func renderThresholds(lu *LogicalUnit, control byte) []byte {
	switch control {
	case controlChangeable:
		return changeableThresholdPage()
	case controlDefault:
		return lu.defaultThresholdPage()
	}
	return lu.thresholdPage()
}

// savable is the PS bit: MODE SELECT can change the page, and each change is saved.
const savable = 0x80

func (p *modePage) changeable() bool { return p.apply != nil || len(p.bits) > 0 }

// matches reports whether MODE SENSE for page and sub includes p.
func (p *modePage) matches(lu *LogicalUnit, page, sub byte) bool {
	return (page == p.code || page == pageAll) && (sub == p.sub || sub == allSubpages) && (lu.opts.Thin || !p.thin)
}

// modePagesFor returns the requested pages for a PAGE CONTROL value, or nil if none matches. The
// saved values equal the current ones.
func (lu *LogicalUnit) modePagesFor(control, page, sub byte) []byte {
	state := *lu.modes()
	if control == controlDefault {
		state = *lu.initialModes
	}
	var out []byte
	for i := range modePages {
		p := &modePages[i]
		if !p.matches(lu, page, sub) {
			continue
		}
		at := len(out)
		if p.render != nil {
			out = append(out, p.render(lu, control)...)
		} else {
			out = append(out, p.values(&state, control == controlChangeable)...)
		}
		if p.changeable() {
			out[at] |= savable
		}
	}
	return out
}

// values returns the page with the values of state, or the mask of its changeable bits.
func (p *modePage) values(state *modeState, changeable bool) []byte {
	out := slices.Clone(p.fixed)
	if changeable {
		clear(out[2:])
	}
	for _, b := range p.bits {
		if changeable || *b.value(state) {
			out[b.byte] |= b.mask
		}
	}
	return out
}

// parseModes returns now with the mode pages of list[start:] applied.
func (lu *LogicalUnit) parseModes(now *modeState, list []byte, start int) (next modeState, s senseData, ok bool) {
	next = *now
	for at := start; at < len(list); {
		p, n, s, ok := lu.locatePage(list, at)
		if !ok {
			return next, s, false
		}
		if bad := p.parse(lu, &next, list[at:at+n]); bad >= 0 {
			return next, senseInvalidParameter.inList(at + bad), false
		}
		at += n
	}
	return next, senseNone, true
}

// locatePage returns the description and full length of the page at list[at:]. It ignores PS.
func (lu *LogicalUnit) locatePage(list []byte, at int) (p *modePage, n int, s senseData, ok bool) {
	header, sub := 2, byte(0)
	if list[at]&0x40 != 0 { // SPF
		header = 4
	}
	if at+header > len(list) {
		return nil, 0, senseParameterLength, false
	}
	length := int(list[at+1])
	if header == 4 {
		sub, length = list[at+1], be16(list[at+2:])
	}
	i := slices.IndexFunc(modePages, func(p modePage) bool {
		return p.code == list[at]&0x3F && p.sub == sub && (sub != 0) == (header == 4) && (lu.opts.Thin || !p.thin)
	})
	n = header + length
	switch {
	case i < 0:
		return nil, 0, senseInvalidParameter.inListBit(at, 5), false
	case n != modePages[i].size(lu):
		return nil, 0, senseInvalidParameter.inList(at + header - 1), false
	case at+n > len(list):
		return nil, 0, senseParameterLength, false
	}
	return &modePages[i], n, senseNone, true
}

func (p *modePage) size(lu *LogicalUnit) int {
	if p.render != nil {
		return len(p.render(lu, controlCurrent))
	}
	return len(p.fixed)
}

// parse stores the changeable fields of a page in m. It returns the index of a byte that tries to
// change anything else, or -1.
func (p *modePage) parse(lu *LogicalUnit, m *modeState, page []byte) int {
	if p.apply != nil {
		if field, ok := p.apply(lu, m, page); !ok {
			return field
		}
		return -1
	}
	for _, b := range p.bits {
		*b.value(m) = page[b.byte]&b.mask != 0
	}
	want := p.values(m, false)
	for j := 2; j < len(page); j++ {
		if page[j] != want[j] {
			return j
		}
	}
	return -1
}
