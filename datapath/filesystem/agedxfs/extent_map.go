package agedxfs

import (
	"errors"
	"math/rand/v2"
)

// The layout of an inode (struct xfs_dinode) and of a block of its extent map (struct xfs_btree_block).
const (
	inodeFormat, inodeWideExtents, inodeBlocks, inodeExtents       = 5, 24, 64, 76
	inodeForkSize, inodeChecksum, inodeFlags, inodeUUID, inodeFork = 82, 100, 120, 160, 176

	formatList, formatTree = 2, 3
	flagWideExtents        = 1 << 4

	nodeLevel, nodeCount, nodeLeft, nodeRight, nodeSector = 4, 6, 8, 16, 24
	nodeUUID, nodeOwner, nodeChecksum, nodeRecords        = 40, 56, 64, 72

	rootHeader      = 4 // the level and the count
	recordSize      = 16
	maxRecords      = (blockSize - nodeRecords) / recordSize
	recordsPerBlock = 225 // as in the map of an image that snapshots have aged
	lengthBits      = 21
	maxExtentBlocks = 1<<lengthBits - 1
	noBlock         = ^uint64(0)
)

// extent is a range of blocks on the disk.
type extent struct {
	block, length uint64
	unwritten     bool // only putRecord knows it
}

// parseRecord decodes struct xfs_bmbt_rec: a flag for unwritten blocks, 54 bits of file offset, 52 of block, 21 of length.
func parseRecord(p []byte) extent {
	high, low := be.Uint64(p), be.Uint64(p[8:])
	return extent{block: high&(1<<9-1)<<(64-lengthBits) | low>>lengthBits, length: low & maxExtentBlocks}
}

func putRecord(p []byte, fileBlock uint64, e extent) {
	be.PutUint64(p, fileBlock<<9|e.block>>(64-lengthBits))
	be.PutUint64(p[8:], e.block<<lengthBits|e.length)
	if e.unwritten {
		p[0] |= 0x80
	}
}

type inode struct {
	number uint64
	raw    []byte
}

func (in *inode) fork() []byte { return in.raw[inodeFork:] }

// rootRoom returns how many children the root of the map, which lies in the inode, can have.
func (in *inode) rootRoom() int {
	size := int(in.raw[inodeForkSize]) * 8
	if size == 0 {
		size = inodeSize - inodeFork
	}
	return (size - rootHeader) / recordSize
}

// countField returns the 4 low bytes of the extent count.
func (in *inode) countField() []byte {
	if be.Uint64(in.raw[inodeFlags:])&flagWideExtents != 0 {
		return in.raw[inodeWideExtents+4:]
	}
	return in.raw[inodeExtents:]
}

func (in *inode) addBlocks(n int) {
	be.PutUint64(in.raw[inodeBlocks:], be.Uint64(in.raw[inodeBlocks:])+uint64(n))
}

// markWritten clears the flag for unwritten blocks in a map of at most one level of blocks. It returns the extents, with
// adjacent ones joined, and the map's blocks. The caller stores the inode.
func (d *Disk) markWritten(in *inode) (extents []extent, leaves []uint64, err error) {
	visit := func(records []byte, count int) {
		for i := range count {
			record := records[i*recordSize:]
			record[0] &^= 0x80
			e := parseRecord(record)
			if last := len(extents) - 1; last >= 0 && extents[last].block+extents[last].length == e.block {
				extents[last].length += e.length
			} else {
				extents = append(extents, e)
			}
		}
	}
	fork := in.fork()
	if in.raw[inodeFormat] == formatList {
		visit(fork, int(be.Uint32(in.countField())))
		return extents, nil, nil
	}
	if in.raw[inodeFormat] != formatTree || be.Uint16(fork) != 1 {
		return nil, nil, errors.New("the file is fragmented already")
	}
	node := make([]byte, blockSize)
	for i := range int(be.Uint16(fork[2:])) {
		leaf := be.Uint64(fork[rootHeader+8*(in.rootRoom()+i):])
		if _, err := d.file.ReadAt(node, d.blockOffset(leaf)); err != nil {
			return nil, nil, err
		}
		visit(node[nodeRecords:], int(be.Uint16(node[nodeCount:])))
		if err := d.storeBlock(node, leaf); err != nil {
			return nil, nil, err
		}
		leaves = append(leaves, leaf)
	}
	return extents, leaves, nil
}

// child is an entry of an inner node: a block, and the first file block that it maps.
type child struct{ fileBlock, block uint64 }

// putChildren writes the entries of an inner node that has room for that many.
func putChildren(p []byte, room int, children []child) {
	for i, c := range children {
		be.PutUint64(p[8*i:], c.fileBlock)
		be.PutUint64(p[8*(room+i):], c.block)
	}
}

// mapWriter replaces the extent map of one file.
type mapWriter struct {
	disk        *Disk
	owner, pool *inode
	spare       []uint64 // blocks of the old map, which are used first
	random      *rand.Rand
}

// write builds the tree from its leaves upwards, and stores the inode.
func (w *mapWriter) write(extents []extent) error {
	room := w.owner.rootRoom()
	if len(extents) < maxRecords {
		return errors.New("too few extents for a tree")
	}
	var fileBlock uint64
	children, err := w.writeLevel(0, len(extents), func(records []byte, from, to int) uint64 {
		first := fileBlock
		for i, e := range extents[from:to] {
			putRecord(records[i*recordSize:], fileBlock, e)
			fileBlock += e.length
		}
		return first
	})
	level := uint16(1)
	for ; err == nil && len(children) > room; level++ {
		below := children
		children, err = w.writeLevel(level, len(below), func(records []byte, from, to int) uint64 {
			putChildren(records, maxRecords, below[from:to])
			return below[from].fileBlock
		})
	}
	if err != nil {
		return err
	}
	if len(w.spare) > 0 {
		return errors.New("the new map is smaller than the old one")
	}
	fork := w.owner.fork()
	clear(fork[:rootHeader+room*recordSize])
	be.PutUint16(fork, level)
	be.PutUint16(fork[2:], uint16(len(children)))
	putChildren(fork[rootHeader:], room, children)
	w.owner.raw[inodeFormat] = formatTree
	be.PutUint32(w.owner.countField(), uint32(len(extents)))
	return w.disk.storeInode(w.owner)
}

// writeLevel spreads entries evenly over blocks in random order, so that no read-ahead helps. fill writes some entries
// into a block, and returns the first file block that they map.
func (w *mapWriter) writeLevel(level uint16, entries int, fill func(records []byte, from, to int) uint64) ([]child, error) {
	nodes := make([]child, max(entries/recordsPerBlock, (entries+maxRecords-1)/maxRecords))
	for i := range nodes {
		var err error
		if nodes[i].block, err = w.allocate(); err != nil {
			return nil, err
		}
	}
	w.random.Shuffle(len(nodes), func(a, b int) { nodes[a], nodes[b] = nodes[b], nodes[a] })
	sibling := func(i int) uint64 {
		if i < 0 || i >= len(nodes) {
			return noBlock
		}
		return nodes[i].block
	}
	p := make([]byte, blockSize)
	for i := range nodes {
		from, to := entries*i/len(nodes), entries*(i+1)/len(nodes)
		clear(p)
		copy(p, "BMA3")
		be.PutUint16(p[nodeLevel:], level)
		be.PutUint16(p[nodeCount:], uint16(to-from))
		be.PutUint64(p[nodeLeft:], sibling(i-1))
		be.PutUint64(p[nodeRight:], sibling(i+1))
		be.PutUint64(p[nodeSector:], uint64(w.disk.blockOffset(nodes[i].block)/512))
		copy(p[nodeUUID:nodeOwner], w.owner.raw[inodeUUID:])
		be.PutUint64(p[nodeOwner:], w.owner.number)
		nodes[i].fileBlock = fill(p[nodeRecords:], from, to)
		if err := w.disk.storeBlock(p, nodes[i].block); err != nil {
			return nil, err
		}
	}
	return nodes, nil
}

// allocate returns a block of the old map, or moves one from the end of an extent of the pool to the owner. Either block
// is in use already, so the trees of free space need no change.
func (w *mapWriter) allocate() (block uint64, err error) {
	if len(w.spare) > 0 {
		block, w.spare = w.spare[0], w.spare[1:]
		return block, nil
	}
	if w.pool.raw[inodeFormat] != formatList {
		return 0, errors.New("the pool is fragmented")
	}
	for i := range int(be.Uint32(w.pool.countField())) {
		record := w.pool.fork()[i*recordSize:]
		if e := parseRecord(record); e.length > 1 {
			be.PutUint64(record[8:], be.Uint64(record[8:])-1)
			w.pool.addBlocks(-1)
			w.owner.addBlocks(1)
			return e.block + e.length - 1, nil
		}
	}
	return 0, errors.New("the pool is too small")
}
