package gateproc

import (
	"context"

	"lunar/datapath/gate/link"
)

// Copy is a copy server in the process.
type Copy struct {
	// Device is the major and minor number of the disk that the server has opened.
	Device uint64

	control *controlSocket
	id      uint64
}

// OpenCopy serves the disk at path as the copy name of a volume. It fails with copyserver.ErrClaimed while the disk is
// in use, or the copy is being served. After an error, the disk is released as soon as the process gets to it.
func (p *Process) OpenCopy(ctx context.Context, volumeID, name, path string) (*Copy, error) {
	c := &Copy{control: p.control, id: p.lastID.Add(1)}
	answer, err := p.control.call(ctx, nil, request{
		Op: opOpenCopy, ID: c.id, Hello: link.Hello{Volume: volumeID, Copy: name}, Path: path,
		undo: &request{Op: opCloseCopy, ID: c.id},
	})
	if err != nil {
		return nil, err
	}
	c.Device = answer.Device
	return c, nil
}

// Close ends the copy's session, and waits until the disk has been released. Call it again after an error.
func (c *Copy) Close(ctx context.Context) error {
	_, err := c.control.call(ctx, nil, request{Op: opCloseCopy, ID: c.id})
	return err
}
