package failover

import "sync"

// followedVolumes collects the volumes that have begun to follow a coordinator.
type followedVolumes struct {
	wake chan struct{} // has room for one signal

	mu  sync.Mutex // guards ids
	ids map[string]bool
}

func (f *followedVolumes) add(volumeID string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ids == nil {
		f.ids = map[string]bool{}
	}
	f.ids[volumeID] = true
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// Followed returns a channel that signals to one receiver that TakeFollowed may have new volumes.
func (mgr *Manager) Followed() <-chan struct{} { return mgr.followed.wake }

// TakeFollowed returns the IDs of the volumes that have begun to follow a coordinator since the previous call.
func (mgr *Manager) TakeFollowed() map[string]bool {
	f := &mgr.followed
	f.mu.Lock()
	defer f.mu.Unlock()
	ids := f.ids
	f.ids = nil
	return ids
}
