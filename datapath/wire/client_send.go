package wire

import "lunar/datapath/protocol"

// Send implements protocol.Sender by forwarding to the DataPath.
func (c *Client) Send(lane int, r *protocol.Request) bool {
	data, ok := c.opts.Data.(protocol.Sender)
	if !ok {
		return false
	}
	if r.Write {
		r.Limit.Stated = c.clock.at(r.Limit.Deadline)
	}
	return data.Send(lane, r)
}

// Sweep implements protocol.Sender.
func (c *Client) Sweep() {
	if data, ok := c.opts.Data.(protocol.Sender); ok {
		data.Sweep()
	}
}
