package coordinator

// prepareRemoteDelegation does what must precede a delegation to another node, and reports whether one is allowed.
func (c *Coordinator) prepareRemoteDelegation() (allowed bool, err error) {
	return c.mayDelegateRemotely(), nil
}

// mayDelegateRemotely reports whether other nodes may get delegations now. It does not block.
func (c *Coordinator) mayDelegateRemotely() bool {
	return c.opts.RemoteDelegations != nil && c.opts.RemoteDelegations()
}
