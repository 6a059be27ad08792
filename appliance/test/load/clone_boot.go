package load

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

const (
	bootClones = 32
	// The template consists of slots. A boot reads the start of each slot, and writes only to the last block of a slot.
	bootSlots    = 2048
	bootSlotSize = 128 << 10
	templateSize = bootSlots * bootSlotSize
	// A boot writes after every bootWriteGap reads. One write goes to a slot, and the others to a journal.
	bootWriteGap = 32
	bootLimit    = time.Minute // of each command
)

// bootCommand is one READ or WRITE of a boot.
type bootCommand struct {
	offset, length int64
	write          bool
}

// bootCommands returns what each guest does while it boots.
func bootCommands() (commands []bootCommand) {
	random := rand.New(rand.NewPCG(1, 1)) //nolint:gosec // every run has the same load
	sizesKiB := []int64{4, 4, 4, 8, 16, 16, 32, 64}
	journal := int64(templateSize)
	for i, slot := range random.Perm(bootSlots) {
		length := sizesKiB[i%len(sizesKiB)] << 10
		commands = append(commands, bootCommand{offset: int64(slot) * bootSlotSize, length: length})
		switch {
		case i+1 == bootSlots/2:
			end := (1 + random.Int64N(bootSlots)) * bootSlotSize
			commands = append(commands, bootCommand{offset: end - Block, length: Block, write: true})
		case (i+1)%bootWriteGap == 0:
			commands = append(commands, bootCommand{offset: journal, length: Block, write: true})
			journal += Block
		}
	}
	return commands
}

// templateByte returns the content of the template, which differs in each MiB.
func templateByte(offset int64) byte { return byte(1 + offset>>20) }

func cloneTarget(clone int) string { return fmt.Sprint(lab.ClusterTarget, "-clone", clone) }

// CloneBoot is the result of BootClones.
type CloneBoot struct {
	Commands      int64
	Took          time.Duration
	HostBytesRead int64 // by all hosts
	DiskBytesRead int64 // by all nodes, for any purpose
}

// BootClones makes a volume with a template and 32 clones, on a cluster with OwnKernels. All clones then boot side by
// side. Each host sends its commands to the nodes in turn, and verifies what it reads.
func BootClones(ctx context.Context, c *lab.Cluster) (boot CloneBoot, err error) {
	if err := exportClones(ctx, c); err != nil {
		return boot, err
	}
	hosts := make([][]*Session, bootClones)
	for i := range hosts {
		for j := range c.Nodes {
			portal := c.Nodes[(i+j)%len(c.Nodes)].Portal()
			s, err := Login(ctx, portal, cloneTarget(i), cloneTarget(i)+"-host", uint32(j), bootLimit)
			if err != nil {
				return boot, err
			}
			defer s.Close() //nolint:gocritic // all sessions last for the whole boot
			if err := s.DeclareMultipath(); err != nil {
				return boot, err
			}
			hosts[i] = append(hosts[i], s)
		}
	}
	commands := bootCommands()
	for _, command := range commands {
		boot.Commands += bootClones
		if !command.write {
			boot.HostBytesRead += bootClones * command.length
		}
	}
	before, began := c.BytesRead(), time.Now()
	errs := make([]error, len(hosts))
	var booting sync.WaitGroup
	for i, paths := range hosts {
		booting.Go(func() { errs[i] = bootHost(paths, commands) })
	}
	booting.Wait()
	boot.Took = time.Since(began)
	boot.DiskBytesRead = c.BytesRead() - before
	if err := errors.Join(errs...); err != nil {
		return boot, err
	}
	return boot, checkMostlyDirect(ctx, c)
}

func exportClones(ctx context.Context, c *lab.Cluster) error {
	const size = templateSize + 1<<20 // with the journal
	if err := c.Serve(ctx, size); err != nil {
		return err
	}
	coordinator, err := c.Coordinator(ctx)
	if err != nil {
		return err
	}
	var writes []string
	for offset := int64(0); offset < size; offset += 1 << 20 {
		writes = append(writes, fmt.Sprintf("write -P %d %d 1M", templateByte(offset), offset))
	}
	if _, err := lab.QemuIO(ctx, coordinator.URL(lab.ClusterTarget), writes...); err != nil {
		return err
	}
	for i := range bootClones {
		clone := api.CreateImage{Image: fmt.Sprintf("%s/clone%d.img", lab.ClusterVolume, i), From: lab.ClusterImage}
		if err := c.CreateAndExport(ctx, clone, cloneTarget(i)); err != nil {
			return err
		}
	}
	for _, n := range c.Nodes {
		if err := n.AwaitState(ctx, api.Direct, bootLimit); err != nil {
			return err
		}
	}
	return nil
}

// bootHost sends the commands one at a time, over its paths in turn.
func bootHost(paths []*Session, commands []bootCommand) error {
	for i, command := range commands {
		if err := command.run(paths[i%len(paths)]); err != nil {
			return fmt.Errorf("%+v: %w", command, err)
		}
	}
	return nil
}

func (c bootCommand) run(s *Session) error {
	cdb, out, want := Read(c.offset, c.length), []byte(nil), int(c.length)
	if c.write {
		cdb, out, want = Write(c.offset, c.length, false), make([]byte, c.length), 0
	}
	a, err := s.Do(cdb, out, want)
	if err != nil {
		return err
	}
	if err := a.Err(); err != nil {
		return err
	}
	if bytes.Count(a.Data, []byte{templateByte(c.offset)}) != want {
		return errors.New("the data is not the template's")
	}
	return nil
}

// checkMostlyDirect allows for the reads that a node redirects until it has its grants.
func checkMostlyDirect(ctx context.Context, c *lab.Cluster) error {
	for _, n := range c.Nodes {
		counters, err := n.IOCounters(ctx)
		if err != nil {
			return err
		}
		if counters.DirectReads <= 4*counters.RedirectedReads {
			return fmt.Errorf("node %s has redirected too many reads: %+v", n.Name, counters)
		}
	}
	return nil
}
