package scsi

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"slices"
	"strings"
)

// The compact form of a reservationRecord is the byte compactTag, the record without its three lists as one line of
// JSON, and an entry for each I_T nexus in those lists, in ascending order. An entry is a byte of flags, the target
// port as a uvarint, and the fields that the flags announce. Other fields repeat the previous entry, so a further path
// of a host takes about six bytes.
//
// A name is stored as its difference from the previous entry's name: the lengths of the common prefix, of the common
// suffix and of the text between them, as uvarints, and then that text.
const compactTag = 3

// The flags of an entry. The first three stand for the elements of nexusNames.
const (
	entryName = 1 << iota
	_
	_
	entryKey     // 8 bytes
	entryNotices // a uvarint with a bit for each attentionKind
	entryRegistered
	entryHolder
	entryAborted
)

const (
	maxCompactEntries = 2 * maxRegistrants // those before and after a change
	maxCompactName    = 1024
)

var errCompactEntry = errors.New("an entry is truncated or out of range")

// nexusNames has an initiator's name, the rest of its port's name, and the target's name.
type nexusNames [3]string

func (n nexusID) names() nexusNames {
	node, _, _ := strings.Cut(n.initiator, isidSeparator)
	return nexusNames{node, n.initiator[len(node):], n.target}
}

type compactEntry struct {
	nexus   nexusID
	flags   byte
	key     uint64
	notices uint64
}

// compactEntries merges the record's lists.
func (rec *reservationRecord) compactEntries() []compactEntry {
	all := make([]compactEntry, 0, rec.listLength())
	for _, g := range rec.Registrations {
		e := compactEntry{nexus: g.id(), flags: entryRegistered, key: g.Key}
		if g.Holder {
			e.flags |= entryHolder
		}
		all = append(all, e)
	}
	for _, n := range rec.Notices {
		all = append(all, compactEntry{nexus: n.id(), flags: entryNotices, notices: 1 << n.About})
	}
	for _, n := range rec.Aborts {
		all = append(all, compactEntry{nexus: n.id(), flags: entryAborted})
	}
	slices.SortFunc(all, func(a, b compactEntry) int { return a.nexus.compare(b.nexus) })
	merged := all[:0]
	for _, e := range all {
		if len(merged) == 0 || merged[len(merged)-1].nexus != e.nexus {
			merged = append(merged, e)
			continue
		}
		last := &merged[len(merged)-1]
		last.flags |= e.flags
		last.key |= e.key
		last.notices |= e.notices
	}
	return merged
}

func encodeCompact(rec *reservationRecord) []byte {
	header := *rec
	header.Registrations = nil
	header.Notices = nil
	header.Aborts = nil
	p := slices.Concat([]byte{compactTag}, encodeRecord(&header), []byte{'\n'})
	var names nexusNames
	var key uint64
	for _, e := range rec.compactEntries() {
		flagsAt := len(p)
		p = binary.AppendUvarint(append(p, e.flags), uint64(e.nexus.port))
		for i, name := range e.nexus.names() {
			if name != names[i] {
				p[flagsAt] |= entryName << i
				p = appendDifference(p, names[i], name)
				names[i] = name
			}
		}
		if e.flags&entryRegistered != 0 && e.key != key {
			p[flagsAt] |= entryKey
			p = binary.BigEndian.AppendUint64(p, e.key)
			key = e.key
		}
		if e.flags&entryNotices != 0 {
			p = binary.AppendUvarint(p, e.notices)
		}
	}
	return p
}

func appendDifference(p []byte, previous, name string) []byte {
	shorter := min(len(previous), len(name))
	var prefix, suffix int
	for prefix < shorter && previous[prefix] == name[prefix] {
		prefix++
	}
	for prefix+suffix < shorter && previous[len(previous)-1-suffix] == name[len(name)-1-suffix] {
		suffix++
	}
	middle := name[prefix : len(name)-suffix]
	for _, length := range []int{prefix, suffix, len(middle)} {
		p = binary.AppendUvarint(p, uint64(length))
	}
	return append(p, middle...)
}

// decodeCompact reads a record that begins with compactTag.
func decodeCompact(p []byte, rec *reservationRecord) error {
	header, entries, _ := bytes.Cut(p[1:], []byte{'\n'})
	if err := json.Unmarshal(header, rec); err != nil {
		return err
	}
	if rec.listLength() > 0 {
		return errCompactEntry
	}
	d := compactDecoder{rest: entries}
	for count := 1; len(d.rest) > 0; count++ {
		d.entry(rec)
		if d.failed || count > maxCompactEntries {
			return errCompactEntry
		}
	}
	return nil
}

// compactDecoder reads entries. Its methods return zeros for a field that is invalid, and set failed.
type compactDecoder struct {
	rest   []byte
	failed bool
	names  nexusNames
	key    uint64
}

func (d *compactDecoder) entry(rec *reservationRecord) {
	flags := d.take(1)[0]
	port := d.number(0xFFFF)
	for i := range d.names {
		if flags&(entryName<<i) != 0 {
			d.names[i] = d.name(d.names[i])
		}
	}
	n := nexusRecord{Initiator: d.names[0] + d.names[1], Target: d.names[2], Port: uint16(port)}
	d.failed = d.failed || len(n.Initiator) > maxCompactName
	if flags&entryKey != 0 {
		d.key = binary.BigEndian.Uint64(d.take(8))
	}
	if flags&entryNotices != 0 {
		notices := d.number(1<<31 - 1)
		for kind := range attentionCount {
			if notices&(1<<kind) != 0 {
				rec.Notices = append(rec.Notices, attentionRecord{n, kind})
			}
		}
	}
	if flags&entryRegistered != 0 {
		rec.Registrations = append(rec.Registrations, registrationRecord{n, d.key, flags&entryHolder != 0})
	}
	if flags&entryAborted != 0 {
		rec.Aborts = append(rec.Aborts, n)
	}
}

func (d *compactDecoder) name(previous string) string {
	prefix := d.number(len(previous))
	suffix := d.number(len(previous) - prefix)
	middle := d.take(d.number(maxCompactName - prefix - suffix))
	return previous[:prefix] + string(middle) + previous[len(previous)-suffix:]
}

func (d *compactDecoder) number(limit int) int {
	value, n := binary.Uvarint(d.rest)
	if n <= 0 || value > uint64(limit) {
		d.failed = true
		return 0
	}
	d.rest = d.rest[n:]
	return int(value)
}

func (d *compactDecoder) take(n int) []byte {
	if n > len(d.rest) {
		d.failed = true
		return make([]byte, n)
	}
	p := d.rest[:n]
	d.rest = d.rest[n:]
	return p
}
