package daemon

import (
	"context"
	"time"

	"lunar/appliance/service/clusterfs"
)

// namespaceStopLimit bounds the wait for programs' file I/O when the daemon stops.
const namespaceStopLimit = 20 * time.Second

// openNamespace mounts the file view of the volumes. A failure is only logged.
func (d *Daemon) openNamespace() {
	mount := d.config.NamespaceMount()
	if mount == "" {
		return
	}
	ns, err := clusterfs.Mount(clusterfs.Options{
		Mount: mount, Tree: d.parts.files, Lanes: d.engine.Rings(), Post: d.post, Buffers: d.engine.Pool(), Log: d.log,
		Watch: d.watchOnLane, Limits: d.parts.limiter, ReadOnly: d.parts.exports.SiteCloses,
		LaneBuffers: func(lane int) clusterfs.Buffers { return d.engine.Ring(lane).Buffers() },
	})
	if err != nil {
		d.log.Warn("cannot show the volumes as files", "error", err)
		return
	}
	d.namespace = ns
	d.log.Info("the volumes are shown as files", "mount", mount)
}

func (d *Daemon) watchOnLane(lane, fd int, ready func()) (stop func(stopped func()), err error) {
	w, err := d.engine.Ring(lane).Watch(fd, ready)
	if err != nil {
		return nil, err
	}
	return w.Stop, nil
}

func (d *Daemon) closeNamespace(ctx context.Context) error {
	if d.namespace == nil {
		return nil
	}
	ctx, cancel := stopContext(ctx, namespaceStopLimit)
	defer cancel()
	return d.namespace.Close(ctx)
}
