package coordinator

import (
	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// countListedExtents is CountExtents for an entry of a list. It leaves closed images out, which may be very many.
func (c *Coordinator) countListedExtents(s *protocol.Stat) {
	if !c.images.isOpen(s.ID) {
		return
	}
	if f, st, err := c.fs.OpenFile(s.Path, unix.O_RDONLY); err == nil {
		if st.ID == s.ID {
			c.vol.CountExtents(f, s)
		}
		_ = f.Close()
	}
}
