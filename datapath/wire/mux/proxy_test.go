package mux

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
)

const (
	toServer = iota
	toClient
)

// proxy forwards TCP connections to a cluster's server.
type proxy struct {
	address string
	filters [2]atomic.Pointer[func([]byte) []byte] // by direction
	ctx     context.Context
	stop    context.CancelFunc
}

func (c *cluster) proxy() *proxy {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	p := &proxy{address: listener.Addr().String()}
	p.ctx, p.stop = context.WithCancel(c.t.Context())
	context.AfterFunc(p.ctx, func() { listener.Close() })
	var running sync.WaitGroup
	c.t.Cleanup(running.Wait)
	running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server := must(net.Dial("tcp", c.address))
			running.Go(func() { p.forward(toServer, client, server) })
			running.Go(func() { p.forward(toClient, server, client) })
		}
	})
	return p
}

func (p *proxy) route(o *DataPathOptions) { o.Address = p.address }

func (p *proxy) filter(direction int, f func([]byte) []byte) { p.filters[direction].Store(&f) }

func (p *proxy) stopReading(direction int) {
	p.filter(direction, func([]byte) []byte {
		<-p.ctx.Done()
		return nil
	})
}

func (p *proxy) forward(direction int, from, to net.Conn) {
	defer to.Close()
	defer context.AfterFunc(p.ctx, func() { from.Close() })()
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		data := buf[:n]
		if f := p.filters[direction].Load(); f != nil {
			data = (*f)(data)
		}
		to.Write(data)
	}
}
