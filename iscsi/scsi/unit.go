package scsi

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
)

// blockSize is the logical block length in bytes.
const blockSize = 512

// UnitOptions are the properties of a LogicalUnit.
type UnitOptions struct {
	// NAA is the unit's worldwide name, 8 bytes (NAA 2h, 3h or 5h) or 16 bytes (NAA 6h): the first
	// four bits name the format. It is the same on every node and path.
	NAA []byte
	// Serial is the unit serial number, printable ASCII, at most 36 bytes.
	Serial string
	// Vendor, Product and Revision fill the INQUIRY fields, at most 8, 16 and 4 bytes.
	// Empty: LUNAR, Virtual Disk, 1.
	Vendor, Product, Revision string
	// Thin announces logical block provisioning: UNMAP, WRITE SAME with UNMAP, GET LBA STATUS.
	Thin bool
	// ReadOnly refuses every write with DATA PROTECT.
	ReadOnly bool
	// NoWriteCache starts the unit with WCE 0, so that each write is durable before GOOD. A MODE
	// SELECT of page 08h overrides it permanently.
	NoWriteCache bool
	// PhysicalBlock is the physical block length that READ CAPACITY(16) reports, 512 or 4096 bytes.
	// Default 4096.
	PhysicalBlock int
	// Shared means that other servers present the unit too, with the same ReservationStore. Every
	// change of its persistent reservations is then saved, and RESERVE(6) and RELEASE(6) are not
	// supported. Resets reach those servers if the store is a ResetStore.
	Shared bool
	// Removable announces a removable medium, which START STOP UNIT loads and ejects.
	Removable bool
	// Absent means that this server cannot reach the blocks now. The unit reports its identity and
	// answers everything else with NOT READY, as in the unavailable state. Its Backend may be nil,
	// and the ReservationStore is not read. Target.Replace swaps in the working unit.
	Absent bool
	// Predecessors returns the units that served the same blocks on this server before the given unit, and may
	// still have tasks. An initiator that aborts the unit's tasks also aborts and awaits the tasks of those units,
	// and a reset resets them too. It is called on the lanes and must not block. nil: there are none.
	Predecessors func(*LogicalUnit) []*LogicalUnit
}

// Validate checks the options. The error wraps ErrBadOption.
func (o *UnitOptions) Validate() error {
	switch {
	case len(o.NAA) != 8 && len(o.NAA) != 16:
		return fmt.Errorf("%w: NAA has %d bytes, want 8 or 16", ErrBadOption, len(o.NAA))
	case (o.NAA[0]>>4 == 6) != (len(o.NAA) == 16):
		return fmt.Errorf("%w: NAA %X is not of %d bytes", ErrBadOption, o.NAA[0]>>4, len(o.NAA))
	case o.Serial == "" || len(o.Serial) > 36 || !printable(o.Serial):
		return fmt.Errorf("%w: serial %q is not 1 to 36 printable ASCII characters", ErrBadOption, o.Serial)
	case len(o.Vendor) > 8 || len(o.Product) > 16 || len(o.Revision) > 4:
		return fmt.Errorf("%w: vendor, product or revision is longer than 8, 16, 4", ErrBadOption)
	case o.PhysicalBlock != 0 && o.PhysicalBlock != 512 && o.PhysicalBlock != 4096:
		return fmt.Errorf("%w: physical block of %d bytes, want 512 or 4096", ErrBadOption, o.PhysicalBlock)
	case !printable(o.Vendor + o.Product + o.Revision):
		return fmt.Errorf("%w: vendor, product or revision is not printable ASCII", ErrBadOption)
	}
	return nil
}

func (o *UnitOptions) setDefaults() {
	if o.Vendor == "" {
		o.Vendor = "LUNAR"
	}
	if o.Product == "" {
		o.Product = "Virtual Disk"
	}
	if o.Revision == "" {
		o.Revision = "1"
	}
	if o.PhysicalBlock == 0 {
		o.PhysicalBlock = 4096
	}
}

// physicalExponent returns LOGICAL BLOCKS PER PHYSICAL BLOCK EXPONENT.
func (o *UnitOptions) physicalExponent() byte {
	if o.PhysicalBlock == 4096 {
		return 3
	}
	return 0
}

func printable(s string) bool {
	for i := range len(s) {
		if s[i] < 0x20 || s[i] > 0x7E {
			return false
		}
	}
	return true
}

// LogicalUnit is one disk. It may be mapped in several targets at once; reservations, mode
// parameters and power state are the unit's own.
type LogicalUnit struct {
	backend      Backend
	canceller    Canceller    // backend, if it implements Canceller
	cached       CachedReader // backend, if it implements CachedReader
	opts         UnitOptions
	initialModes *modeState    // the default mode parameters; constant
	power        atomic.Uint32 // powerActive or powerEjected

	mu         sync.Mutex // guards itls, incoming and preventing
	itls       []*itlNexus
	incoming   []*copyJob             // copies of other units that write this unit
	preventing map[*itlNexus]struct{} // those which prevent medium removal

	server        uint64                          // random; tells this server's marks from those of others
	cleared       atomic.Pointer[taskSetClearing] // the latest; stored under mu
	followedSince atomic.Uint64                   // when the record was loaded, on arrivalClock

	alua         unitALUA
	reservations unitReservations
	thresholds   unitThresholds
	throttle     atomic.Pointer[Throttle] // nil: no limit
}

// NewLogicalUnit returns a disk backed by b. It uses b until the caller has unmapped it everywhere
// and its last command is done.
func NewLogicalUnit(b Backend, opts UnitOptions) (*LogicalUnit, error) {
	if err := opts.Validate(); err != nil {
		return nil, fmt.Errorf("new logical unit: %w", err)
	}
	opts.setDefaults()
	lu := &LogicalUnit{backend: b, opts: opts, initialModes: defaultModes(&opts), preventing: map[*itlNexus]struct{}{}}
	lu.canceller, _ = b.(Canceller)
	lu.cached, _ = b.(CachedReader)
	lu.server = rand.Uint64()
	return lu, nil
}

// CapacityChanged notifies every I_T nexus that Backend.Size has changed.
func (lu *LogicalUnit) CapacityChanged() { lu.raiseAttention(attnCapacityChanged, nil) }

// blocks returns the current capacity in logical blocks.
func (lu *LogicalUnit) blocks() uint64 { return uint64(lu.backend.Size()) / blockSize }

func (lu *LogicalUnit) attachNexus(it *itlNexus) {
	lu.mu.Lock()
	defer lu.mu.Unlock()
	lu.itls = append(lu.itls, it)
}

func (lu *LogicalUnit) detachNexus(it *itlNexus) {
	lu.mu.Lock()
	defer lu.mu.Unlock()
	if i := slices.Index(lu.itls, it); i >= 0 {
		lu.itls = slices.Delete(lu.itls, i, i+1)
	}
	delete(lu.preventing, it)
}

// detachMapping releases the RESERVE(6) reservation and the removal prevention of the nexuses that
// used the unit through m. Their tasks continue, and task management still finds them.
func (lu *LogicalUnit) detachMapping(m *lunMapping) {
	for _, it := range lu.nexuses(func(it *itlNexus) bool { return it.mapping == m }) {
		lu.mu.Lock()
		delete(lu.preventing, it)
		lu.mu.Unlock()
		lu.nexusLost(it)
	}
}

// nexuses lists the unit's I_T_L nexuses that match accepts, oldest first; nil means all.
func (lu *LogicalUnit) nexuses(match func(*itlNexus) bool) []*itlNexus {
	lu.mu.Lock()
	defer lu.mu.Unlock()
	var out []*itlNexus
	for _, it := range lu.itls {
		if match == nil || match(it) {
			out = append(out, it)
		}
	}
	return out
}
