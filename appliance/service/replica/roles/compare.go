package roles

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// MaxExtents bounds the extents of a Comparison.
const MaxExtents = 256

// Extent is a range of an image with its checksum.
type Extent struct {
	Key   string `json:"key"`
	Off   int64  `json:"off"`
	Len   int64  `json:"len"`
	Data  int64  `json:"data"` // bytes in the blocks that are not all zeroes
	Sum   string `json:"sum"`  // empty: the range cannot be read
	Image string `json:"-"`    // its name at this site
}

// Comparison asks the standby to compare extents of a point. Without extents it reports a successful verification.
type Comparison struct {
	Point   string   `json:"point"`
	Extents []Extent `json:"extents,omitempty"` // checked by Volume.Recompute
}

// Verdicts answers a Comparison with a letter for each extent.
type Verdicts string

const (
	extentEqual      = '='
	extentDiffers    = '!'
	extentUnreadable = '?'
)

// Compare answers a Comparison.
//
// Neither site can tell which copy is corrupt. The repair makes the next point equal to what the primary's hosts read,
// and would let the only good copy expire if the primary is the corrupt site. So one update of the record both pins the
// compared point and asks for the repair. Without the pin there is no repair.
func (e *Engine) Compare(ctx context.Context, c Comparison) (Verdicts, error) {
	if len(c.Extents) > MaxExtents {
		return "", malformed("too many extents")
	}
	r, err := e.look(ctx)
	if err != nil {
		return "", err
	}
	p := r.Newest()
	if r.Role != standby || p == nil || p.Local || p.Name() != c.Point { // checksums would reveal other points' data
		return "", errOvertaken
	}
	own, err := e.Volume.Recompute(ctx, *p, c.Extents)
	if err != nil {
		return "", err
	}
	verdicts := bytes.Repeat([]byte{extentEqual}, len(own))
	for i, x := range own {
		if x.Sum == "" || c.Extents[i].Sum == "" {
			verdicts[i] = extentUnreadable
		} else if x.Sum != c.Extents[i].Sum {
			verdicts[i] = extentDiffers
		}
	}
	_, err = e.update(ctx, func(r *Record) error {
		if len(c.Extents) == 0 {
			r.Verified = Verification{Ended: e.Clock.Now()}
		}
		return r.requestRepair(p, own, verdicts)
	})
	return Verdicts(verdicts), err
}

// requestRepair also pins a point with an unreadable extent, of which this site may have the only copy.
func (r *Record) requestRepair(p *Point, extents []Extent, verdicts []byte) error {
	if bytes.Count(verdicts, []byte{extentEqual}) == len(verdicts) {
		return nil
	}
	if r.Role != standby {
		return errOvertaken
	}
	r.abandon() // a transfer that has begun trusts the images
	r.Suspect = slices.Clone(r.Suspect)
	var names []string
	for i, x := range extents {
		if verdicts[i] != extentEqual {
			names = append(names, x.Image)
		}
		if verdicts[i] == extentDiffers && !slices.Contains(r.Suspect, x.Key) {
			r.Suspect = append(r.Suspect, x.Key)
			r.Mismatched = max(r.Mismatched, p.Serial)
		}
	}
	note := "the sites have different or unreadable data in " + strings.Join(slices.Compact(names), ", ")
	return r.pin(Pin{Stored: p.Stored, Reason: string(api.PinMismatch), Note: note})
}
