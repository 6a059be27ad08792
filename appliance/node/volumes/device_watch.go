package volumes

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/filesystem"
	"lunar/internal/clock"
)

const (
	// deviceInterval is how often a volume's device is checked.
	deviceInterval = time.Second
	// swapLimit bounds the wait for a moment at which the attachment has no borrower.
	swapLimit = time.Second
)

// lunCheck decides whether a volume's device still leads to the volume. While it does not, the
// path counts as lost.
type lunCheck struct {
	uuid string        // of the volume's file system; "": not known
	wake chan struct{} // signals that contentAlarm was set

	contentAlarm  atomic.Pointer[string] // the device has another file system
	identityAlarm atomic.Pointer[string] // the device was removed, or has another WWID
	noKey         atomic.Bool            // this node's incarnation could not register
	blank         bool                   // the last verify found no file system; only it uses this

	fileSystemSize atomic.Int64  // from the superblock, as last probed
	xfsFeatures    atomic.Uint32 // likewise
}

var errOtherLUN = errors.New("the device does not refer to the volume")

// verify implements volume.Options.Verify. head is the start of the device.
func (c *lunCheck) verify(head []byte) error {
	id, blankBefore := device.FileSystemID(head), c.blank
	c.blank = id == ""
	if c.uuid != "" && id != c.uuid {
		if !c.blank || blankBefore { // one read may return zeroes as a path fails
			text := "the device now refers to another LUN: " + mismatchText(id, c.uuid)
			c.contentAlarm.Store(&text)
			select {
			case c.wake <- struct{}{}:
			default:
			}
		}
		return errOtherLUN
	}
	c.contentAlarm.Store(nil)
	sb := filesystem.ParseSuperblock(head)
	c.fileSystemSize.Store(sb.Size)
	c.xfsFeatures.Store(sb.XFSFeatures)
	switch {
	case c.identityAlarm.Load() != nil:
		return errOtherLUN
	case c.noKey.Load():
		return errors.New("this node has no reservation key on the LUN")
	}
	return nil
}

// alarm returns the reason why the device must not be used, or nil.
func (c *lunCheck) alarm() *string {
	if text := c.contentAlarm.Load(); text != nil {
		return text
	}
	return c.identityAlarm.Load()
}

// deviceWatcher monitors the device of a volume that is on line. It stops the use of a device that has
// become another LUN, and replaces one that the kernel has deleted. Only its goroutine
// changes the attachment's Device and Fencer.
type deviceWatcher struct {
	attacher *Attacher
	hooks    WatchHooks
	v        *Volume
	att      *Attachment

	devicePath atomic.Pointer[string] // of att.Device, for other goroutines
	fencer     atomic.Pointer[Fencer] // att.Fencer, likewise

	notFound     string // why the last search found no device
	alarmed      bool
	lastSearch   time.Time // when another device was last looked for
	lastMapCheck time.Time
	identity     device.IdentityPoller
}

// WatchHooks are the calls that WatchDevice makes.
type WatchHooks struct {
	// StopTerm shuts the file system down, if this node has it mounted. The device leads to another LUN.
	StopTerm func(reason string)
	// PathChanged reports a change of Attachment.Reaches or Attachment.MustHandOver. It must not block.
	PathChanged func()
	// AwaitCoordinatorIO waits for the I/O that a coordinator on this node has begun.
	AwaitCoordinatorIO func(context.Context) error
	// Coordinator returns the parts of the coordinator that serves the volume on this node, or nil.
	Coordinator func() *coordinator.Parts
}

// WatchDevice watches the device until the volume is detached.
func (attacher *Attacher) WatchDevice(ctx context.Context, v *Volume, att *Attachment, hooks WatchHooks) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	w := &deviceWatcher{attacher: attacher, v: v, att: att, hooks: hooks}
	w.devicePath.Store(&att.Device.Path)
	w.fencer.Store(att.Fencer)
	if att.Mirror != nil {
		att.Mirror.Start(ctx, attacher.mirrorHooks(v, att, hooks))
	}
	att.SelectCachedBlocks(v)
	outages := w.newOutageWatcher()
	outages.step(ctx)
	var running sync.WaitGroup
	running.Go(func() { outages.run(ctx) })
	if att.Mirror == nil {
		running.Go(func() { w.watchSize(ctx) })
	}
	running.Go(func() {
		tick := time.NewTimer(clock.UntilTick(deviceInterval))
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				tick.Reset(clock.UntilTick(deviceInterval))
			case <-att.lun.wake:
			case <-ctx.Done():
				return
			}
			att.SelectCachedBlocks(v) // members may have joined or left
			w.check(ctx)
		}
	})
	att.stopWatching = func() { cancel(); running.Wait() }
}

func (w *deviceWatcher) check(ctx context.Context) {
	w.checkIdentity()
	alarm := w.att.lun.alarm()
	if alarm != nil {
		w.hooks.StopTerm(*alarm) // a clean unmount would write to the other LUN
		if !w.alarmed {
			w.recordEvent(ctx, *alarm)
		}
	}
	w.alarmed = alarm != nil
	if w.att.Mirror != nil { // its front never changes
		return
	}
	facts := deviceFacts{
		alarmed: w.alarmed, pathLost: w.v.PathLost.Load(), namedByPath: device.NamedByPath(w.att.Device.WWID),
		mounted: w.v.MountedBy.Load() != 0, sinceSearch: time.Since(w.lastSearch),
	}
	if !facts.mounted && min(facts.sinceSearch, time.Since(w.lastMapCheck)) >= RetryInterval {
		w.lastMapCheck = time.Now()
		facts.belowMap = device.MapAbove(w.att.Device.Path) != ""
	}
	if !facts.searchDue() {
		return
	}
	if err := w.replace(ctx); err != nil && ctx.Err() == nil {
		w.attacher.deps.Log.Warn("cannot switch to a volume's new device yet", "volume", w.v.Name(), "error", err)
	}
	w.lastSearch = time.Now()
}

func (w *deviceWatcher) recordEvent(ctx context.Context, text string) {
	attacher, name := w.attacher, w.v.Name()
	attacher.deps.Events.RecordAsync(ctx, records.Event{
		Kind: "volume.device", Volume: name,
		Text: fmt.Sprintf("volume %s on node %s: %s", name, attacher.deps.Node, text),
	})
}

func (w *deviceWatcher) checkIdentity() {
	dev, r := w.att.Device, w.v.Record()
	var text string
	switch now, removed := w.identity.Poll(dev); {
	case removed:
		text = dev.Path + " was removed" + w.notFound
	case device.NamedByPath(now), device.SameLUN(now, r.WWID), device.HasPlaceholder(dev.Path, r.WWID):
		w.notFound = ""
		w.att.lun.identityAlarm.Store(nil)
		return
	default:
		text = fmt.Sprintf("%s has the identity %s, but the volume's LUN has %s: %s",
			dev.Path, now, r.WWID, movedHint(dev.Path, r.Name))
	}
	w.att.lun.identityAlarm.Store(&text)
}

// replace switches to a better device of the volume, if there is one. Images stay open.
func (w *deviceWatcher) replace(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, PathLimit)
	defer cancel()
	attacher, r := w.attacher, w.v.Record()
	r.Device = w.att.Device.Path
	dev, err := attacher.finder(r).open(ctx)
	if w.notFound = ""; err != nil {
		w.notFound = "; " + err.Error()
		return nil
	}
	if dev.Path == w.att.Device.Path && !w.att.Device.Removed() || device.MapAbove(dev.Path) != "" {
		return dev.Close()
	}
	end, err := attacher.deps.Changes.Acquire(ctx) // keeps the volume on line
	if err == nil {
		defer end()
		err = w.attacher.WhileIdle(ctx, w.v, w.att, func() error { return w.swap(ctx, r, dev) })
	}
	if w.att.Device != dev {
		return errors.Join(err, dev.Close())
	}
	w.recordEvent(ctx, "its device is "+dev.Path+" now")
	return err
}

// swap registers this node's key through dev, and makes dev the attachment's device.
func (w *deviceWatcher) swap(ctx context.Context, r records.Volume, dev *device.Device) error {
	attacher, att := w.attacher, w.att
	fencer, err := attacher.openFencer(ctx, r, dev.Path, att.lun)
	if err != nil {
		return err
	}
	// A pending Lock would block all new borrowers behind a slow one.
	for began := time.Now(); !w.v.attachMu.TryLock(); {
		if clock.Sleep(ctx, lease.IdlePoll) != nil || time.Since(began) > swapLimit {
			return errors.Join(errors.New("the volume is in use at this moment"), fencer.close(ctx))
		}
	}
	defer w.v.attachMu.Unlock()
	replaced := false
	if err = attacher.deps.Membership.GuardDevice(r.ID, dev); err == nil {
		replaced, err = att.IO.UseDevice(dev)
	}
	if !replaced {
		return errors.Join(err, attacher.deps.Membership.GuardDevice(r.ID, att.Device), fencer.close(ctx))
	}
	err = errors.Join(err, att.Fencer.close(ctx), att.Device.Close())
	att.Device, att.Fencer = dev, fencer
	w.devicePath.Store(&dev.Path)
	w.fencer.Store(fencer)
	att.lun.identityAlarm.Store(nil)
	att.lun.contentAlarm.Store(nil)
	return err
}
