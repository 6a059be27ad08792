package coordinator

// countStep records a step of work that grows with an image. Work that fits into one step is not counted, so that a
// busy volume does not hide a call that hangs.
func (c *Coordinator) countStep() { c.steps.Add(1) }

// longWorkSteps returns protocol.Space.Steps. The kernel's read of an extent map has no steps that could be seen, so it
// counts as progress while it runs. The disk's own timeouts end that read if it hangs.
func (c *Coordinator) longWorkSteps() uint64 {
	c.maps.mu.Lock()
	defer c.maps.mu.Unlock()
	if len(c.maps.running) > 0 {
		c.countStep()
	}
	return c.steps.Load()
}
