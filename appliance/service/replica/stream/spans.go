package stream

import (
	"slices"

	"lunar/datapath/layout"
)

// maxGaps bounds the stretches that are missing between applied spans. A sender leaves one for each
// connection.
const maxGaps = 16 * MaxConnections

// spanSet holds the applied spans.
type spanSet layout.Ranges

func (s spanSet) watermark() int64 {
	if len(s) == 0 || s[0].Off > 0 {
		return 0
	}
	return s[0].End()
}

func (s spanSet) contains(span layout.Range) bool {
	return slices.ContainsFunc(s, func(r layout.Range) bool { return r.Off <= span.Off && span.End() <= r.End() })
}

// add returns false if that would leave too many gaps.
func (s *spanSet) add(span layout.Range) bool {
	all := layout.Ranges(*s).Union(layout.Ranges{span})
	if len(all)-all.IndexAfter(spanSet(all).watermark()) > maxGaps {
		return false
	}
	*s = spanSet(all)
	return true
}
