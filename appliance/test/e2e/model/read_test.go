package model

import (
	"fmt"
)

// read compares a part of a LUN with its model. The node's read cache may serve it.
func (w *worker) read(n *node, im *image, s sectorRange) error {
	return w.readBy(readCommand(s), "READ", n, im, s)
}

func (w *worker) readDisk(n *node, im *image, s sectorRange) error {
	return w.readBy(diskReadCommand(s), "READ with FUA", n, im, s)
}

// readCacheAndDisk is for checks that a correct copy in the cache must not satisfy.
func (w *worker) readCacheAndDisk(n *node, im *image, s sectorRange) error {
	if err := w.read(n, im, s); err != nil {
		return err
	}
	return w.readDisk(n, im, s)
}

func (w *worker) readBy(c command, what string, n *node, im *image, s sectorRange) error {
	v := im.watch(s)
	data, err := w.send(n, im.lun, c)
	v.close()
	if err != nil {
		return err
	}
	if err := v.checkRead(data); err != nil {
		return fmt.Errorf("%s through %s: %w", what, n.Name, err)
	}
	return nil
}

func (w *worker) readEverywhere(im *image, s sectorRange) error {
	return w.readThrough(w.nodesUp(), im, s)
}

func (w *worker) readThrough(nodes []*node, im *image, s sectorRange) error {
	for _, n := range nodes {
		if err := w.readCacheAndDisk(n, im, s); err != nil {
			return err
		}
	}
	return nil
}

// checkHoles compares the answer to GET LBA STATUS from a sector on with the model.
func (w *worker) checkHoles(n *node, im *image, first int) error {
	v := im.watch(sectorRange{first, len(im.sectors) - first})
	answer, err := w.send(n, im.lun, statusCommand(first))
	v.close()
	if err != nil {
		return err
	}
	for _, hole := range holesOf(answer) {
		if err := v.checkHole(hole); err != nil {
			return fmt.Errorf("GET LBA STATUS through %s: %w", n.Name, err)
		}
	}
	return nil
}

func (w *worker) readSome() error {
	im := oneOf(w.random, w.images())
	s := w.span(im)
	if w.oneIn(4) { // a long read finds damage that nothing else comes upon before it is overwritten
		s = sectorRange{s.first / mibSectors * mibSectors, mibSectors}
		s.count = min(s.count, im.all().count-s.first)
	}
	if s.count <= 0 {
		return errSkipped
	}
	return w.read(w.node(), im, s)
}

func (w *worker) askForHoles() error {
	im := w.image()
	return w.checkHoles(w.node(), im, w.span(im).first)
}

// download returns all of a LUN that nobody changes, as a node presents it.
func (w *worker) download(lun uint16) (data []byte, err error) {
	err = w.insist(fmt.Sprint("read LUN ", lun), func() error {
		n := w.node()
		answer, err := w.send(n, lun, capacityCommand())
		if err == nil {
			data, err = w.send(n, lun, readCommand(sectorRange{0, int(be.Uint64(answer)) + 1}))
		}
		return err
	})
	return data, err
}

// verify compares all of an image, and its holes, through a node.
func (w *worker) verify(im *image, through func() *node) error {
	return w.insist("verify "+im.name, func() error {
		n := through()
		if err := w.readCacheAndDisk(n, im, im.all()); err != nil {
			return err
		}
		return w.checkHoles(n, im, 0)
	})
}
