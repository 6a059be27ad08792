package nbddev

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// The indexes of legs, which 59-lunar-legs.rules repeats. They lie far above /dev/nbd0 to /dev/nbd15, which other
// programs use by name, and within the kernel's range for any number of partitions.
const (
	firstIndex = 1000
	lastIndex  = 3999
	indexes    = lastIndex - firstIndex + 1
)

// connectTries bounds the indexes that look free but are refused, because they are just being taken or deleted.
const connectTries = 64

// deadConnSeconds is how long a request waits for a dead gate: ten years. Zero would fail it at once.
const deadConnSeconds = 10 * 365 * 24 * 60 * 60

// sendSeconds is how long the kernel waits for room in a socket that nobody reads. The gate then counts as dead, and
// requests go on waiting. Without a limit, a killed process that waits for the leg and still has the socket open would
// block Disconnect, and so its own exit, for ever.
const sendSeconds = 20

// maxRequestLimit is the driver's own limit on a read or a write.
const maxRequestLimit = 32 << 20

// maxDiscardLimit keeps the length of a discard within the protocol's 32 bits.
const maxDiscardLimit = 2 << 30

const pageSize = 4096

// Options describe a new leg. Sizes are in bytes.
type Options struct {
	VolumeID, Copy string
	Size           int64
	SectorSize     int64 // 512 or 4096
	MaxRequest     int64 // of a read or a write; a multiple of 4 KiB, at most 32 MiB
	MaxDiscard     int64 // a multiple of 4 KiB, at most 2 GiB; 0 if the leg has no discards
}

func (o Options) check() error {
	switch {
	case !validName(o.VolumeID) || !validName(o.Copy):
		return errors.New("a name is empty, too long, or has a character that is not allowed")
	case o.SectorSize != 512 && o.SectorSize != pageSize:
		return fmt.Errorf("its sector size, %d, is neither 512 nor 4096", o.SectorSize)
	case o.MaxRequest <= 0 || o.MaxRequest > maxRequestLimit || o.MaxRequest%pageSize != 0:
		return fmt.Errorf("its largest request, %d, is not a multiple of 4 KiB up to 32 MiB", o.MaxRequest)
	case o.MaxDiscard < 0 || o.MaxDiscard > maxDiscardLimit || o.MaxDiscard%pageSize != 0:
		return fmt.Errorf("its largest discard, %d, is not a multiple of 4 KiB up to 2 GiB", o.MaxDiscard)
	case o.Size <= 0 || o.Size%o.SectorSize != 0:
		return fmt.Errorf("its size, %d, is not a positive number of sectors", o.Size)
	}
	return nil
}

// Create adds a leg, and returns the socket on which its requests arrive. There is no handshake, and replies must be
// simple ones. The leg outlives the socket and this process, until it is disconnected.
func Create(o Options) (Leg, *os.File, error) {
	// The kernel disconnects by index alone. If a free index were taken again at once, a delayed Disconnect of its last
	// leg would hit the new one.
	leg, socket, err := create(o, firstIndex+rand.IntN(indexes))
	if err != nil {
		return Leg{}, nil, fmt.Errorf("create an nbd device for copy %q of volume %q: %w", o.Copy, o.VolumeID, err)
	}
	return leg, socket, nil
}

func create(o Options, start int) (Leg, *os.File, error) {
	if err := o.check(); err != nil {
		return Leg{}, nil, err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return Leg{}, nil, err
	}
	defer func() { _ = unix.Close(pair[0]) }() // the kernel takes a reference of its own
	socket := os.NewFile(uintptr(pair[1]), "nbd")
	limit := unix.Timeval{Sec: sendSeconds}
	if err := unix.SetsockoptTimeval(pair[0], unix.SOL_SOCKET, unix.SO_SNDTIMEO, &limit); err != nil {
		return Leg{}, nil, errors.Join(err, socket.Close())
	}
	leg, err := connect(o, pair[0], start)
	if err != nil {
		return Leg{}, nil, errors.Join(err, socket.Close())
	}
	if err := leg.configure(o); err != nil {
		return Leg{}, nil, errors.Join(err, socket.Close(), leg.Disconnect())
	}
	return leg, socket, nil
}

// connect returns a leg of size zero on the first free index from start on. It has only one socket: with more, the
// kernel would close a socket after 30 s without a reply, even though there is no timeout.
func connect(o Options, socket, start int) (Leg, error) {
	flags := int64(serverHasFlags)
	if o.MaxDiscard > 0 {
		flags |= serverSendTrim
	}
	serial, err := newSerial()
	if err != nil {
		return Leg{}, err
	}
	leg := Leg{VolumeID: o.VolumeID, Copy: o.Copy, serial: serial}
	err = errors.New("no index is free")
	for i, tries := 0, 0; i < indexes && tries < connectTries; i++ {
		leg.index = firstIndex + (start-firstIndex+i)%indexes
		if leg.attribute("pid") != "" {
			continue
		}
		tries++
		err = send(commandConnect, leg.index, text(attrBackend, leg.identifier()), socketList(socket),
			number(attrSize, 0), number(attrSectorSize, o.SectorSize),
			number(attrTimeout, 0), number(attrDeadConnTimeout, deadConnSeconds),
			number(attrServerFlags, flags), number(attrClientFlags, clientDestroyed))
		if !errors.Is(err, unix.EBUSY) && !errors.Is(err, unix.EEXIST) && !errors.Is(err, unix.EINVAL) {
			break
		}
	}
	return leg, err
}

// configure sets the limits, and the size last. On Linux 6.12 each step waits for the requests in flight. If the leg
// already had sectors, another program could be reading them, and nobody serves the socket yet.
func (l Leg) configure(o Options) error {
	// A signal can interrupt a request that is half sent. A scheduler may then give it another tag, so that the kernel
	// does not recognize the reply, and closes the socket.
	if err := l.setAttribute("queue/scheduler", "none"); err != nil {
		return err
	}
	// The timer would only log, but it holds a request's lock while it waits for a sender. The kernel's receiver could
	// then wait for that lock, the gate for the receiver, and the sender for the gate.
	if err := l.setAttribute("queue/io_timeout", strconv.Itoa(math.MaxInt32)); err != nil {
		return err
	}
	if err := l.setAttribute(maxRequestAttribute, strconv.FormatInt(o.MaxRequest>>10, 10)); err != nil {
		return err
	}
	if o.MaxDiscard > 0 {
		if err := l.setAttribute(maxDiscardAttribute, strconv.FormatInt(o.MaxDiscard, 10)); err != nil {
			return err
		}
	}
	return l.setSize(o.Size)
}
