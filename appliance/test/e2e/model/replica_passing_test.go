package model

import (
	"bytes"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
)

const (
	passingPrefix = "passing-"
	passingSteps  = 3 // of one life: created, renamed, deleted
)

// passingImage is a clone of the template that the primary creates, renames and deletes, again and again. It is
// absent during failovers. One goroutine at a time may change it, and one may read and judge points.
type passingImage struct {
	inPoint map[string]string // its name in each point that was read
	floor   int               // the standby has shown no earlier state than this

	mu       sync.Mutex  // guards the rest
	names    []string    // of all its states, the one under way too; "" where it is absent
	replaced []time.Time // for each state, when the next one was acknowledged
}

func newPassingImage() *passingImage {
	return &passingImage{inPoint: map[string]string{}, names: []string{""}}
}

func (p *passingImage) String() string {
	shown := 0
	for _, name := range p.inPoint {
		if name != "" {
			shown++
		}
	}
	return fmt.Sprintf("the passing image has changed %d times, and was in %d points", len(p.replaced), shown)
}

// advance takes the next step of its life.
func (p *passingImage) advance(w *worker) (err error) {
	p.mu.Lock()
	step := len(p.names)
	was, name := p.names[step-1], ""
	if step%passingSteps != 0 {
		name = fmt.Sprintf("%s%d.img", passingPrefix, step)
	}
	p.names = append(p.names, name)
	p.mu.Unlock()
	switch {
	case was == "":
		err = w.demand("create "+name, cloneOrder(template, name), api.Exists)
	case name == "":
		err = w.deleteImage(was)
	default:
		err = w.demand("rename "+was, func(ctx context.Context, c *api.Client) error {
			_, err := c.ChangeImage(ctx, fullName(was), api.ChangeImage{Name: fullName(name)})
			return err
		}, api.NotFound)
	}
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.replaced = append(p.replaced, time.Now())
	return nil
}

// leave ends its life.
func (p *passingImage) leave(w *worker) (err error) {
	for err == nil && p.names[len(p.names)-1] != "" {
		err = p.advance(w)
	}
	return err
}

// read compares the image if a test has it, and then returns 1. The worker's target is that of the test.
func (p *passingImage) read(w *worker, test api.ReplicaTest) (count int, err error) {
	name := ""
	lun := slices.IndexFunc(test.Images, func(im string) bool { return strings.HasPrefix(path.Base(im), passingPrefix) })
	if lun >= 0 {
		name, count = path.Base(test.Images[lun]), 1
		data, err := w.download(test.LUNs[lun].Number)
		if err != nil {
			return 0, err
		}
		if !bytes.Equal(data, templateData()) {
			return 0, fmt.Errorf("%s differs from %s", name, template)
		}
	}
	if was, known := p.inPoint[test.Point]; known && was != name {
		return 0, fmt.Errorf("point %s has had the image %q, and now %q", test.Point, was, name)
	}
	p.inPoint[test.Point] = name
	return count, nil
}

// judge checks that the standby's newest point, which was read, is neither older than an earlier one nor than owed.
func (p *passingImage) judge(point string, owed sitePromise) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.floor < len(p.replaced) && p.replaced[p.floor].Before(owed.before) {
		p.floor++
	}
	name, allowed := p.inPoint[point], p.names[p.floor:]
	i := slices.Index(allowed, name)
	if i < 0 {
		return fmt.Errorf("the passing image is %q, not one of %q; %s", name, allowed, owed.words)
	}
	p.floor += i
	return nil
}
