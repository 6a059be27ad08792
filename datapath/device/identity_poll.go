package device

// fullIdentityPolls is the number of polls after which an IdentityPoller reads all attributes again, in case the device
// has gained a better source of identity.
const fullIdentityPolls = 30

// IdentityPoller follows the identity of an open device. Most polls read only the attribute that the identity came from.
// The zero value is ready to use. It is not safe for concurrent use.
type IdentityPoller struct {
	dev   *Device
	last  identity
	polls int // since all attributes were read
}

// Poll returns what Identity and Device.Removed would return.
func (p *IdentityPoller) Poll(dev *Device) (wwid string, removed bool) {
	p.polls++
	recent := p.dev == dev && p.polls < fullIdentityPolls
	if recent && p.last.file != "" && readAttr(dev.sys, p.last.file) == p.last.content {
		return p.last.wwid, false
	}
	*p = IdentityPoller{dev: dev, last: readIdentity(dev.sys, isPlaceholder)}
	return p.last.wwid, dev.Removed()
}
