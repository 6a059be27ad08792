package nbddev

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Commands and attributes, from linux/nbd-netlink.h.
const (
	commandConnect     = 1
	commandDisconnect  = 2
	commandReconfigure = 3

	attrIndex           = 1
	attrSize            = 2
	attrSectorSize      = 3
	attrTimeout         = 4
	attrServerFlags     = 5
	attrClientFlags     = 6
	attrSockets         = 7
	attrDeadConnTimeout = 8
	attrBackend         = 10

	attrSocketItem = 1
	attrSocketFD   = 1
)

// Flags, from linux/nbd.h.
const (
	serverHasFlags  = 1 << 0
	serverSendTrim  = 1 << 5
	clientDestroyed = 1 << 0 // the device vanishes once it is disconnected and closed
)

// send runs a command on the device with the given index.
func send(command uint8, index int, attributes ...*nl.RtAttr) error {
	family, err := netlink.GenlFamilyGet("nbd")
	if errors.Is(err, unix.ENOENT) {
		return errors.New("the kernel module nbd is not loaded: run modprobe nbd")
	}
	if err != nil {
		return fmt.Errorf("find the kernel's nbd driver: %w", err)
	}
	request := nl.NewNetlinkRequest(int(family.ID), unix.NLM_F_ACK)
	// The library's Genlmsg has two bytes, and sends whatever follows them in memory as the reserved field.
	request.AddRawData([]byte{command, uint8(family.Version), 0, 0})
	request.AddRawData(nl.NewRtAttr(attrIndex, nl.Uint32Attr(uint32(index))).Serialize())
	for _, a := range attributes {
		request.AddRawData(a.Serialize())
	}
	_, err = request.Execute(unix.NETLINK_GENERIC, 0)
	return err
}

func number(kind int, value int64) *nl.RtAttr {
	return nl.NewRtAttr(kind, nl.Uint64Attr(uint64(value)))
}

func text(kind int, value string) *nl.RtAttr { return nl.NewRtAttr(kind, nl.ZeroTerminated(value)) }

func socketList(fd int) *nl.RtAttr {
	list := nl.NewRtAttr(attrSockets|unix.NLA_F_NESTED, nil)
	list.AddRtAttr(attrSocketItem|unix.NLA_F_NESTED, nil).AddRtAttr(attrSocketFD, nl.Uint32Attr(uint32(fd)))
	return list
}
