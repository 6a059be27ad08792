package protocol

// The allocation unit is how many bytes a first write copies or allocates at least. It is at most a
// Region, so a recall from remote holders takes whole units.
const (
	MinAllocationUnit     = 4 << 10
	DefaultAllocationUnit = 64 << 10
	MaxAllocationUnit     = Region
)

// IsAllocationUnit reports whether a volume may have an allocation unit of n bytes.
func IsAllocationUnit(n int64) bool {
	return n >= MinAllocationUnit && n <= MaxAllocationUnit && n&(n-1) == 0
}

// minCrowded is the number of extents up to which no image is worth defragmenting.
const minCrowded = 1024

// Crowded reports whether an image has clearly more extents than the default allocation unit leaves.
func (s Stat) Crowded() bool {
	return int64(s.Extents) > max(minCrowded, s.Used/DefaultAllocationUnit*5/4)
}
