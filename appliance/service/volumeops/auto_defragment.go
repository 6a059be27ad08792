package volumeops

import (
	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
)

// defragmentStatus returns nil unless this node coordinates v.
func (svc *Service) defragmentStatus(v *volumes.Volume) *api.DefragmentStatus {
	c := svc.deps.Failover.LocalParts(v)
	if c == nil {
		return nil
	}
	s := c.Defragmenter.DefragmentStatus()
	out := &api.DefragmentStatus{Done: s.Done, Total: s.Size, Waiting: s.Waiting}
	if s.Path != "" {
		out.Image = v.Name() + "/" + s.Path
	}
	return out
}
