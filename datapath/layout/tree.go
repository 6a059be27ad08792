package layout

import (
	"slices"
	"unsafe"
)

// A Layout is a persistent B-tree. An update copies the leaves that it touches and the nodes above them, and shares all
// others with its predecessor. All leaves have the same depth. Small leaves are joined with a neighbour when they are
// rewritten. Inner nodes are only removed when they are empty, which still keeps the depth logarithmic in the number of
// updates.

const (
	maxLeafExtents = 64
	maxChildren    = 32
)

// treeNode is a leaf or an inner node. It is never empty, and never changed once a Layout has it.
type treeNode struct {
	extents  []Extent    // of a leaf
	starts   []int64     // starts[i] is where children[i] begins
	children []*treeNode // nil in a leaf

	// sharings is Layout.sharings when the node was made. If Share has been called since, all that is stored as Written
	// in and below the node is Shared.
	sharings uint64

	// Totals of the subtree.
	count  int
	memory int64
	bytes  bytesByState
}

// bytesByState counts the bytes in each state.
type bytesByState [numStates]int64

// Sizes in memory.
const (
	nodeBytes   = int64(unsafe.Sizeof(treeNode{}))
	extentBytes = int64(unsafe.Sizeof(Extent{}))
	childBytes  = 16 // a start and a pointer
)

func (n *treeNode) start() int64 {
	if n.children == nil {
		return n.extents[0].FileOff
	}
	return n.starts[0]
}

// leafEnd returns the first offset after a leaf.
func (n *treeNode) leafEnd() int64 { return n.extents[len(n.extents)-1].End() }

// childAt returns the index of the child that contains off, or of the nearest child.
func (n *treeNode) childAt(off int64) (i int) {
	for left := len(n.starts); left > 1; left -= left >> 1 {
		i += stepIfReached(n.starts[i+left>>1], off, left>>1)
	}
	return i
}

// stepIfReached returns step if start <= off, and else 0. It has no branch, which random I/O would mispredict in half
// of a binary search's steps.
func stepIfReached(start, off int64, step int) int { return step & int((start-off-1)>>63) }

// leafAt returns the leaf below n that contains off, or the nearest leaf.
func (n *treeNode) leafAt(off int64) *treeNode {
	for n.children != nil {
		n = n.children[n.childAt(off)]
	}
	return n
}

// indexAt returns the index of the extent that contains off, or of the nearest extent.
func indexAt(extents []Extent, off int64) (i int) {
	for left := len(extents); left > 1; left -= left >> 1 {
		i += stepIfReached(extents[i+left>>1].FileOff, off, left>>1)
	}
	return i
}

// extentOf returns extent i of a leaf with the state that it has in l.
func (l *Layout) extentOf(leaf *treeNode, i int) Extent {
	e := leaf.extents[i]
	if leaf.sharings != l.sharings && e.State == Written {
		e.State = Shared
	}
	return e
}

// bytesOf returns the totals of a subtree by the states that its extents have in l. n may be nil.
func (l *Layout) bytesOf(n *treeNode) bytesByState {
	if n == nil {
		return bytesByState{}
	}
	bytes := n.bytes
	if n.sharings != l.sharings {
		bytes[Shared] += bytes[Written]
		bytes[Written] = 0
	}
	return bytes
}

// divideEvenly makes nodes of at most limit items, so that a node which overflowed has room in both halves. Each node
// gets a copy of its items, so that it keeps no other node's memory alive.
func divideEvenly[T any](items []T, limit int, newNode func([]T) *treeNode) []*treeNode {
	nodes := make([]*treeNode, (len(items)+limit-1)/limit)
	for i := range nodes {
		nodes[i] = newNode(slices.Clone(items[len(items)*i/len(nodes) : len(items)*(i+1)/len(nodes)]))
	}
	return nodes
}

func (l *Layout) newLeaf(extents []Extent) *treeNode {
	n := &treeNode{extents: extents, sharings: l.sharings, count: len(extents)}
	n.memory = nodeBytes + int64(cap(extents))*extentBytes
	for _, e := range extents {
		n.bytes[e.State] += e.Len
	}
	return n
}

func (l *Layout) newInnerNode(children []*treeNode) *treeNode {
	n := &treeNode{children: children, starts: make([]int64, len(children)), sharings: l.sharings}
	n.memory = nodeBytes + int64(cap(children))*childBytes
	for i, child := range children {
		n.starts[i] = child.start()
		n.count += child.count
		n.memory += child.memory
		for s, bytes := range l.bytesOf(child) {
			n.bytes[s] += bytes
		}
	}
	return n
}

// replaceLeaves replaces the leaves that cover [off, end) by extents. It changes l, which must not be published yet.
func (l *Layout) replaceLeaves(off, end int64, extents []Extent) {
	nodes := divideEvenly(extents, maxLeafExtents, l.newLeaf)
	if l.root != nil {
		nodes = l.splice(l.root, off, end, nodes)
	}
	for len(nodes) > 1 {
		nodes = divideEvenly(nodes, maxChildren, l.newInnerNode)
	}
	l.root = nil
	if len(nodes) == 1 {
		l.root = nodes[0]
		for len(l.root.children) == 1 {
			l.root = l.root.children[0]
		}
	}
}

// splice returns the nodes, of n's height, that result if leaves replace those of n's leaves that lie in [off, end).
func (l *Layout) splice(n *treeNode, off, end int64, leaves []*treeNode) []*treeNode {
	if n.children == nil {
		return leaves
	}
	first, last := n.childAt(off), n.childAt(end-1)
	middle := l.splice(n.children[first], off, end, leaves)
	if last > first {
		middle = append(middle, l.splice(n.children[last], off, end, nil)...)
	}
	return divideEvenly(slices.Concat(n.children[:first], middle, n.children[last+1:]), maxChildren, l.newInnerNode)
}

// indexOf returns the number of extents before the one that contains off, which lies in the file.
func (l *Layout) indexOf(off int64) (index int) {
	n := l.root
	for n.children != nil {
		i := n.childAt(off)
		for _, child := range n.children[:i] {
			index += child.count
		}
		n = n.children[i]
	}
	return index + indexAt(n.extents, off)
}
