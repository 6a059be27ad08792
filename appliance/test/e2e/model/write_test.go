package model

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// sectorChangeFunc changes sectors that the worker has claimed, through a node.
type sectorChangeFunc func(w *worker, n *node, im *image, s sectorRange) error

// anywhere makes an operation that changes any part of any image. As a host would after a failure,
// it then writes there through another node: the first change must not land after that.
func anywhere(change sectorChangeFunc) func(*worker) error {
	return func(w *worker) error {
		n, im := w.node(), w.image()
		s := w.span(im)
		return claimed(im, s, func() error { return w.followUp(n, im, s, change(w, n, im, s)) })
	}
}

// followUp looks at a change that went through n from another node, and returns its result.
func (w *worker) followUp(n *node, im *image, s sectorRange, result error) error {
	if !tolerable(result) || errors.Is(result, errNoLogin) || result == nil && !w.oneIn(3) {
		return result
	}
	other := w.otherThan(n)
	err := w.readCacheAndDisk(other, im, s)
	if err == nil && result != nil {
		err = w.write(other, im, s)
	}
	if err == nil {
		err = w.checkHoles(other, im, s.first)
	}
	if !tolerable(err) {
		return err
	}
	return result
}

func (r *modelRun) nextVersion() int { return int(r.versions.Add(1)) }

func (w *worker) write(n *node, im *image, s sectorRange) error {
	return w.writeWith(n, im, s, w.oneIn(4))
}

func (w *worker) writeWith(n *node, im *image, s sectorRange, fua bool) error {
	version := w.nextVersion()
	data := stamps(im.name, s, version)
	what := fmt.Sprintf("WRITE of version %d (FUA: %t)", version, fua)
	return w.changeBy(n, im, what, s.first, sectorsOf(data), writeCommand(s, data, fua))
}

// unmap names its sectors in two descriptors, out of order, so that the SCSI layer has two ranges in flight. The
// ranges touch, so the volume unmaps one after the other, and they do not share a commit.
func (w *worker) unmap(n *node, im *image, s sectorRange) error {
	half := w.random.IntN(s.count) / blockSectors * blockSectors
	c := unmapCommand(sectorRange{s.first + half, s.count - half}, sectorRange{s.first, half})
	return w.changeBy(n, im, "UNMAP", s.first, repeated(zeroSector, s.count), c)
}

func (w *worker) writeSame(n *node, im *image, s sectorRange) error {
	version := w.nextVersion()
	content := stamp(im.name, s.first, version)
	what := fmt.Sprint("WRITE SAME of version ", version)
	return w.changeBy(n, im, what, s.first, repeated(content, s.count), writeSameCommand(s, content, false))
}

func (w *worker) writeZeroes(n *node, im *image, s sectorRange) error {
	c := writeSameCommand(s, zeroSector, true)
	return w.changeBy(n, im, "WRITE SAME with UNMAP", s.first, repeated(zeroSector, s.count), c)
}

// hotSpan returns a part of the few blocks of an image that are overwritten all the time.
func (w *worker) hotSpan() sectorRange {
	const hotBlocks = 3
	s := sectorRange{w.random.IntN(hotBlocks) * blockSectors, blockSectors}
	if w.oneIn(4) {
		s.count = 1 + w.random.IntN(blockSectors)
		s.first += w.random.IntN(blockSectors - s.count + 1)
	}
	return s
}

func (w *worker) overwrite() error {
	n, im, s := w.node(), oneOf(w.random, w.images()), w.hotSpan()
	return claimed(im, s, func() error {
		if err := w.write(n, im, s); err != nil {
			return w.followUp(n, im, s, err)
		}
		return nil
	})
}

func (w *worker) readOverwritten() error {
	return w.read(w.node(), oneOf(w.random, w.images()), w.hotSpan())
}

func (w *worker) flush() error { return w.flushImage(w.node(), w.image()) }

func (w *worker) flushImage(n *node, im *image) error {
	began, done := time.Now(), im.beginFlush()
	if _, err := w.send(n, im.lun, flushCommand()); err != nil {
		return err
	}
	done()
	im.note("SYNCHRONIZE CACHE through "+n.Name, began)
	return nil
}

func switchWriteCache(on bool) func(*worker) error {
	return func(w *worker) error { return w.setWriteCache(w.node(), w.image(), on) }
}

func (w *worker) setWriteCache(n *node, im *image, on bool) error {
	setting := cacheOff
	if on {
		setting = cacheOn
	}
	began, done := time.Now(), im.beginSwitch(setting)
	_, err := w.send(n, im.lun, writeCacheCommand(on))
	done(err)
	if err == nil {
		im.note(fmt.Sprintf("write cache on: %t", on), began)
	}
	return err
}

// withKnown runs do on a few claimed sectors whose content the model is sure of.
func (w *worker) withKnown(do func(im *image, s sectorRange, content []byte) error) error {
	im := w.image()
	s := sectorRange{w.span(im).first, 1}
	return claimed(im, s, func() error {
		choices := im.contents(s)[0]
		if len(choices) > 1 {
			return errSkipped
		}
		return do(im, s, []byte(choices[0]))
	})
}

func (w *worker) compareAndWrite() error {
	return w.withKnown(func(im *image, s sectorRange, content []byte) error {
		n, version, v := w.node(), w.nextVersion(), im.watch(s)
		v.close()
		data := stamps(im.name, s, version)
		what := fmt.Sprint("COMPARE AND WRITE of version ", version)
		err := w.changeBy(n, im, what, s.first, sectorsOf(data), compareAndWriteCommand(s, content, data))
		if errors.Is(err, errMiscompare) {
			im.mu.Lock()
			defer im.mu.Unlock()
			return v.mismatch(s.first, "something else, by "+err.Error())
		}
		return w.followUp(n, im, s, err)
	})
}

// miscompare expects what a sector does not hold. The model gets no change, as nothing may be written.
func (w *worker) miscompare() error {
	return w.withKnown(func(im *image, s sectorRange, content []byte) error {
		n := w.node()
		content[w.random.IntN(len(content))] ^= 0x80
		_, err := w.send(n, im.lun, compareAndWriteCommand(s, content, stamps(im.name, s, w.nextVersion())))
		switch {
		case err == nil:
			return fmt.Errorf("sector %d of %s matches, through %s, what it never held", s.first, im.name, n.Name)
		case errors.Is(err, errMiscompare):
			return w.readDisk(n, im, s)
		}
		return err
	})
}

// copy runs an EXTENDED COPY. The worker has claimed the source too.
func (w *worker) copy(source *image, from sectorRange, im *image, to int) error {
	n, what := w.node(), fmt.Sprintf("EXTENDED COPY from sector %d of %s", from.first, source.name)
	c := copyCommand(source.designator(), from, im.designator(), to)
	entry := im.begin(what+" through "+n.Name, to, source.contents(from))
	entry.inheritUnflushed(source.disk, from.first)
	return w.followUp(n, im, sectorRange{to, from.count}, w.sendChange(n, im, entry, c))
}

// copyBetween shares the blocks if both ends are aligned, and otherwise copies data and holes.
func (w *worker) copyBetween() error {
	source, im := oneOf(w.random, w.images()), w.image()
	from := w.span(source)
	to := sectorRange{w.span(im).first, from.count}
	return claimed(source, from, func() error {
		return claimed(im, to, func() error { return w.copy(source, from, im, to.first) })
	})
}

func (w *worker) copyWithin() error {
	im := w.image()
	from := w.span(im)
	to := sectorRange{max(0, from.first-from.count+1+w.random.IntN(2*from.count-1)), from.count}
	return claimed(im, from.hull(to), func() error { return w.copy(im, from, im, to.first) })
}

// abortAndOverwrite aborts a change, and at once writes newer data there through another node.
func (w *worker) abortAndOverwrite() error {
	const lateness = 50 * time.Millisecond // gives the aborted change time to land
	n, im := w.node(), w.image()
	s := w.span(im)
	s.count = min(s.count, maxImmediate/sectorSize)
	return claimed(im, s, func() error {
		outcome := w.abortChange(n, im, s)
		if !errors.Is(outcome, errAborted) {
			return outcome
		}
		if err := w.write(w.otherThan(n), im, s); err != nil {
			return err
		}
		w.sleep(lateness)
		return w.readCacheAndDisk(n, im, s)
	})
}

// abortChange returns errAborted if the abort came before the answer.
func (w *worker) abortChange(n *node, im *image, s sectorRange) error {
	version := w.nextVersion()
	data := stamps(im.name, s, version)
	what, c := fmt.Sprint("WRITE of version ", version), writeCommand(s, data, false)
	if w.oneIn(3) {
		what, c, data = "UNMAP", unmapCommand(s), make([]byte, s.bytes())
	}
	return w.change(im, what+" through "+n.Name, s.first, sectorsOf(data), func() error {
		inTime := false
		err := w.exchange(n, func(session *session) (err error) {
			if err = session.start(im.lun, c); err == nil {
				time.Sleep(oneOf(w.random, []time.Duration{0, 0, time.Millisecond, 3 * time.Millisecond}))
				inTime, err = session.abort()
			}
			return err
		})
		switch {
		case err != nil:
			return err
		case inTime:
			return errAborted
		}
		return errTooLate
	})
}

// writeBytes writes a few bytes at any offset through a node's /ClusterStorage.
func (w *worker) writeBytes() error {
	n, im := w.node(), w.image()
	s := sectorRange{w.span(im).first, 1 + w.random.IntN(3)}
	skip := w.random.IntN(sectorSize)
	length := 1 + w.random.IntN(int(s.bytes())-skip)
	text := fmt.Sprintf("<%s bytes of version %d>", im.name, w.nextVersion())
	text = strings.Repeat(text, length/len(text)+1)[:length]
	return claimed(im, s, func() error {
		offset := s.offset() + int64(skip)
		what := fmt.Sprintf("write of %d bytes at %d to the file on %s", length, offset, n.Name)
		entry := im.begin(what, s.first, patched(im.contents(s), skip, text))
		entry.cacheable, entry.byFile = true, true
		if err := w.carryOut(entry, func() error { return w.writeFile(n, im.name, offset, text) }); err != nil {
			return err
		}
		return w.readEverywhere(im, s)
	})
}

// copyBetweenFiles copies a MiB and a few sectors, which takes two steps, through a node's /ClusterStorage.
func (w *worker) copyBetweenFiles() error {
	n, source, im := w.node(), oneOf(w.random, w.images()), w.image()
	count := mibSectors + 1 + w.random.IntN(2*blockSectors-1)
	place := func(im *image) sectorRange {
		return sectorRange{mibSectors + w.random.IntN(im.all().count-mibSectors-count)/blockSectors*blockSectors, count}
	}
	from, to := place(source), place(im)
	copyClaimed := func() error {
		what := fmt.Sprintf("copy from sector %d of the file %s on %s", from.first, source.name, n.Name)
		entry := im.begin(what, to.first, source.contents(from))
		entry.cacheable, entry.byFile = true, true
		if err := w.carryOut(entry, func() error { return w.copyFile(n, source, from, im, to) }); err != nil {
			return err
		}
		return w.readEverywhere(im, to)
	}
	return claimed(source, from, func() error { return claimed(im, to, copyClaimed) })
}

// patched returns contents with text at a byte offset.
func patched(contents [][]string, offset int, text string) [][]string {
	out := make([][]string, len(contents))
	for i, choices := range contents {
		out[i] = slices.Clone(choices)
		at := offset - i*sectorSize
		for k, content := range choices {
			p := []byte(content)
			copy(p[max(at, 0):], text[min(max(-at, 0), len(text)):])
			out[i][k] = string(p)
		}
	}
	return out
}

// Pauses between two links of the chain.
const (
	chainPause      = 50 * time.Millisecond
	chainRetryPause = 10 * time.Millisecond
)

// extendChain writes the next block of a chain that alternates between two images and, by chance,
// all nodes. Each write begins after the one before was acknowledged, so a copy that has one without
// its predecessor is not of one instant. The chain is dense while such a copy is being made.
func (w *worker) extendChain() error {
	link := int(w.links.Add(1))
	im, s := w.chain[link%2], sectorRange{link / 2 * blockSectors % chainSize, blockSectors}
	if w.copying.Load() == 0 {
		w.sleep(chainPause)
	}
	err := w.write(w.node(), im, s)
	if err != nil {
		w.sleep(chainRetryPause)
	}
	return err
}
