package coordinator

import (
	"reflect"
	"sync"

	"lunar/datapath/protocol"
)

// TermLock returns the lock that all calls of the volume share.
func (c *Coordinator) TermLock() *sync.Mutex {
	return (*sync.Mutex)(reflect.ValueOf(c.term).Elem().FieldByName("mu").Addr().UnsafePointer())
}

// ImageLock returns the lock of an open image.
func (c *Coordinator) ImageLock(call protocol.Call) *sync.Mutex { return &c.images.find(call.Image).mu }
