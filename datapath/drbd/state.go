package drbd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"strconv"
	"strings"
)

const procFile = "/proc/drbd"

// Connection is the state of the link to the peer.
type Connection string

// The states without a completed handshake. DRBD leaves all but StandAlone by itself.
const (
	StandAlone     Connection = "StandAlone"
	Disconnecting  Connection = "Disconnecting"
	Unconnected    Connection = "Unconnected"
	Timeout        Connection = "Timeout"
	BrokenPipe     Connection = "BrokenPipe"
	NetworkFailure Connection = "NetworkFailure"
	ProtocolError  Connection = "ProtocolError"
	TearDown       Connection = "TearDown"
	WFConnection   Connection = "WFConnection"
	WFReportParams Connection = "WFReportParams"
)

// The states after the handshake. A final S marks the source, a final T the target.
const (
	Connected     Connection = "Connected"
	StartingSyncS Connection = "StartingSyncS"
	StartingSyncT Connection = "StartingSyncT"
	WFBitMapS     Connection = "WFBitMapS"
	WFBitMapT     Connection = "WFBitMapT"
	WFSyncUUID    Connection = "WFSyncUUID"
	SyncSource    Connection = "SyncSource"
	SyncTarget    Connection = "SyncTarget"
	PausedSyncS   Connection = "PausedSyncS"
	PausedSyncT   Connection = "PausedSyncT"
	VerifyS       Connection = "VerifyS"
	VerifyT       Connection = "VerifyT"
	Ahead         Connection = "Ahead"
	Behind        Connection = "Behind"
)

// Established reports whether the handshake with the peer is over.
func (c Connection) Established() bool {
	switch c {
	case Connected, StartingSyncS, StartingSyncT, WFBitMapS, WFBitMapT, WFSyncUUID, SyncSource, SyncTarget,
		PausedSyncS, PausedSyncT, VerifyS, VerifyT, Ahead, Behind:
		return true
	default:
		return false
	}
}

// Role tells whether a node may use the device.
type Role string

// The roles. That of a peer is unknown without a connection.
const (
	Primary     Role = "Primary"
	Secondary   Role = "Secondary"
	UnknownRole Role = "Unknown"
)

// Disk is DRBD's opinion of a copy. A copy that was cut off from the primary still calls itself
// UpToDate.
type Disk string

// The states of a copy, from worst to best. Consistent is that of a copy that was attached anew and
// has not met its peer yet.
const (
	Diskless     Disk = "Diskless"
	Attaching    Disk = "Attaching"
	Failed       Disk = "Failed"
	Negotiating  Disk = "Negotiating"
	Inconsistent Disk = "Inconsistent"
	Outdated     Disk = "Outdated"
	UnknownDisk  Disk = "DUnknown"
	Consistent   Disk = "Consistent"
	UpToDate     Disk = "UpToDate"
)

// State is what the kernel knows about a resource.
type State struct {
	Configured     bool // the minor exists; if not, all other fields are zero
	Connection     Connection
	Role, PeerRole Role
	Disk, PeerDisk Disk
	Suspended      bool  // I/O is frozen
	OutOfSync      int64 // bytes
	ResyncRate     int64 // bytes per second of a resync or verification, over about 18 s
	// Sent and Received count bytes of data. They restart at each Connect and Up, and wrap at 2 TiB.
	Sent, Received int64
}

// IsFrozenPrimary reports whether the resource has lost its peer, and holds I/O back until it may go on alone.
func (s State) IsFrozenPrimary() bool { return s.Role == Primary && s.Suspended }

// State reads the state of the resource's minor. It starts no program, and works while I/O is frozen.
func (r Resource) State() (State, error) {
	_, states, err := readProc()
	return states[r.Minor], err
}

// readProc returns the module's version and the state of each minor. Without the module both are empty.
func readProc() (version string, states map[int]State, err error) {
	text, err := os.ReadFile(procFile)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil, nil
	}
	if err != nil {
		return "", nil, fmt.Errorf("read the state of DRBD: %w", err)
	}
	return parseProc(string(text))
}

// The lines of /proc/drbd. The protocol's letter, before the flags, is a space without a link.
var (
	versionLine  = regexp.MustCompile(`^version: (\S+)`)
	minorLine    = regexp.MustCompile(`^ ?(\d{1,7}): (cs:.*)`)
	stateFields  = regexp.MustCompile(`^cs:(\w+) ro:(\w+)/(\w+) ds:(\w+)/(\w+) . ([rs])`)
	countersLine = regexp.MustCompile(`^ +ns:(\d{1,15}) nr:(\d{1,15}) .* oos:(\d{1,15})$`)
	speedLine    = regexp.MustCompile(`^\tfinish: \S+ speed: (\d[\d,]{0,14}) `)
)

func parseProc(text string) (version string, states map[int]State, err error) {
	if m := versionLine.FindStringSubmatch(text); m != nil {
		version = m[1]
	}
	states = map[int]State{}
	minor := -1
	for line := range strings.SplitSeq(text, "\n") {
		if m := minorLine.FindStringSubmatch(line); m != nil {
			minor = int(number(m[1]))
			if states[minor], err = parseState(m[2]); err != nil {
				return version, nil, err
			}
			continue
		}
		s, found := states[minor]
		if !found {
			continue
		}
		if m := countersLine.FindStringSubmatch(line); m != nil {
			s.Sent = number(m[1]) << 10
			s.Received = number(m[2]) << 10
			s.OutOfSync = number(m[3]) << 10
		} else if m := speedLine.FindStringSubmatch(line); m != nil {
			s.ResyncRate = number(strings.ReplaceAll(m[1], ",", "")) << 10
		}
		states[minor] = s
	}
	return version, states, nil
}

func parseState(fields string) (State, error) {
	// The kernel abbreviates this state, which a secondary also reaches when its disk fails.
	if fields == "cs:Unconfigured" {
		fields = "cs:StandAlone ro:Secondary/Unknown ds:Diskless/DUnknown   r"
	}
	m := stateFields.FindStringSubmatch(fields)
	if m == nil {
		return State{}, fmt.Errorf("%s has a state of an unknown form: %q", procFile, fields)
	}
	return State{
		Configured: true,
		Connection: Connection(m[1]),
		Role:       Role(m[2]),
		PeerRole:   Role(m[3]),
		Disk:       Disk(m[4]),
		PeerDisk:   Disk(m[5]),
		Suspended:  m[6] == "s",
	}, nil
}

// number converts at most 18 decimal digits.
func number(digits string) int64 {
	n, _ := strconv.ParseInt(digits, 10, 64)
	return n
}
