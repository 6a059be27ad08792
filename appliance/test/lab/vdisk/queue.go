package vdisk

import (
	"os"
	"sync"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// memory is the kernel's memory, mapped into this process.
type memory []region

type region struct {
	physical, virtual uint64 // the kernel's two addresses of data[0]
	data              []byte
}

// mapMemory maps the regions of a memory table, each of which has a file.
func mapMemory(table []byte, files []*os.File) (memory, error) {
	const first, entrySize = 8, 32
	var m memory
	for i, f := range files {
		entry := table[first+i*entrySize:]
		size, offset := int(le.Uint64(entry[8:])), int64(le.Uint64(entry[24:]))
		data, err := unix.Mmap(int(f.Fd()), offset, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		if err != nil {
			return m, err
		}
		m = append(m, region{physical: le.Uint64(entry), virtual: le.Uint64(entry[16:]), data: data})
	}
	return m, nil
}

func (m memory) unmap() {
	for _, r := range m {
		_ = unix.Munmap(r.data)
	}
}

// atPhysical returns the memory from an address in a descriptor on.
func (m memory) atPhysical(address uint64) []byte {
	for _, r := range m {
		if address-r.physical < uint64(len(r.data)) {
			return r.data[address-r.physical:]
		}
	}
	return nil
}

// atVirtual returns the memory from the address of a ring on.
func (m memory) atVirtual(address uint64) []byte {
	for _, r := range m {
		if address-r.virtual < uint64(len(r.data)) {
			return r.data[address-r.virtual:]
		}
	}
	return nil
}

// queue is a split virtqueue (virtio 1.2, section 2.7).
type queue struct {
	size                         uint16
	descriptors, available, used []byte
	call                         *os.File // interrupts the kernel

	taken uint16 // counts the requests that next has returned

	mu       sync.Mutex
	answered uint16 // guarded by mu
}

const (
	descriptorSize = 16
	hasNext        = 1
	isIndirect     = 4
	ringStart      = 4 // after a ring's flags and index
)

func (q *queue) place(m memory, descriptors, available, used uint64) {
	q.descriptors, q.available, q.used = m.atVirtual(descriptors), m.atVirtual(available), m.atVirtual(used)
}

// flagsAndIndex is a ring's first word, which the kernel and the disk share without a lock.
func flagsAndIndex(ring []byte) *uint32 { return (*uint32)(unsafe.Pointer(&ring[0])) }

// next returns the next request's number and buffers, or no buffers if the queue is empty.
func (q *queue) next(m memory) (head uint16, buffers [][]byte) {
	if atomic.LoadUint32(flagsAndIndex(q.available))>>16 == uint32(q.taken) {
		return 0, nil
	}
	head = le.Uint16(q.available[ringStart+2*int(q.taken%q.size):])
	q.taken++
	for table, i := q.descriptors, head; ; {
		d := table[descriptorSize*int(i):]
		data, flags := m.atPhysical(le.Uint64(d))[:le.Uint32(d[8:])], le.Uint16(d[12:])
		if flags&isIndirect != 0 {
			table, i = data, 0
			continue
		}
		buffers = append(buffers, data)
		if flags&hasNext == 0 {
			return head, buffers
		}
		i = le.Uint16(d[14:])
	}
}

// answer hands a request back, with the number of bytes that were put into its buffers.
func (q *queue) answer(head uint16, filled int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	entry := q.used[ringStart+8*int(q.answered%q.size):]
	le.PutUint32(entry, uint32(head))
	le.PutUint32(entry[4:], uint32(filled))
	q.answered++
	atomic.StoreUint32(flagsAndIndex(q.used), uint32(q.answered)<<16)
}

// interrupt makes the kernel look at the answers.
func (q *queue) interrupt() {
	_, _ = q.call.Write(le.AppendUint64(nil, 1)) // fails only when the kernel has ended
}
