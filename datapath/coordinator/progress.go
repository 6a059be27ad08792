package coordinator

import (
	"context"
	"time"

	"lunar/datapath/protocol"
)

// Steps returns a number that changes while long work on one of the files, or without any on the volume, makes progress.
func (c *Coordinator) Steps(_ context.Context, files ...protocol.ImageID) (steps uint64, err error) {
	if err := c.term.Enter(); err != nil {
		return 0, err
	}
	defer c.term.Exit(&err)
	c.maps.CountSteps(time.Now())
	return c.vol.Steps.Sum(files...), nil
}
