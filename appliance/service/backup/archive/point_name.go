package archive

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// pointTimeLayout is the start of a point's name.
const pointTimeLayout = "20060102-150405"

// newPointName returns a name with a random suffix. The name sorts after the other names of its second, because a
// restore without Lunar takes the last file of a listing as the newest copy.
func (c *Catalog) newPointName(taken time.Time) string {
	const suffixes = 1 << 16
	format := taken.UTC().Format(pointTimeLayout) + "-%04x"
	lowest := 0
	for _, p := range c.Points {
		var suffix int
		if _, err := fmt.Sscanf(p.Name, format, &suffix); err == nil {
			lowest = max(lowest, suffix+1)
		}
	}
	lowest %= suffixes // each name leaves half of the higher suffixes, so at least 16 names are in order
	return fmt.Sprintf(format, lowest+rand.N((suffixes-lowest+1)/2))
}
