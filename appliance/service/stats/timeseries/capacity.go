package timeseries

import (
	"slices"
	"time"
)

// Usage is the space of a volume in bytes. It is stored to seven digits.
type Usage struct {
	Used int64 `json:"used"`
	Size int64 `json:"size"`
}

// UsageByHour is the usage of one volume, by the start of each hour in Unix seconds.
type UsageByHour map[int64]Usage

// UsageQuery selects the hours in [From, Until) of one volume, or of all volumes.
type UsageQuery struct {
	From   int64  `json:"from"`
	Until  int64  `json:"until"`
	Volume string `json:"volume"`
}

// AddUsage records the usage of volumes. The last measurement of an hour counts.
func (s *Store) AddUsage(at time.Time, volumes map[string]Usage) error {
	rows := map[string]values{}
	for id, u := range volumes {
		rows[id] = values{float32(u.Used), float32(u.Size)}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.capacity.append(max(0, at.Unix())/hour*hour, 0, rows)
}

// Usage reads the capacity history, by volume.
func (s *Store) Usage(q UsageQuery) map[string]UsageByHour {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := map[string]UsageByHour{}
	s.capacity.scan(q.From, q.Until, func(c segmentContent) {
		for _, f := range c.frames {
			f.each(func(i int, v values) {
				id := c.names[i]
				if id == Total || q.Volume != "" && id != q.Volume {
					return
				}
				if out[id] == nil {
					out[id] = UsageByHour{}
				}
				out[id][f.start] = Usage{Used: int64(v[0]), Size: int64(v[1])}
			})
		}
	})
	return out
}

// minChanges is more than twice the 24 changes that a single import is a part of.
const minChanges = 49

// GrowthPerDay returns the median change between samples that are a day apart. Unlike a fitted line, the median
// ignores a single import or deletion, and snapshots that come and go daily. It needs three days of samples.
func (u UsageByHour) GrowthPerDay() (bytes int64, known bool) {
	var changes []int64
	for at, now := range u {
		if before, ok := u[at-day]; ok {
			changes = append(changes, now.Used-before.Used)
		}
	}
	if len(changes) < minChanges {
		return 0, false
	}
	slices.Sort(changes)
	return changes[(len(changes)-1)/2], true
}
