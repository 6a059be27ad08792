package roles

import (
	"context"
	"slices"
	"time"

	"lunar/appliance/api"
)

// MaxPins bounds a replica's pins for each reason, so that automatic pins never prevent a manual pin.
const MaxPins = 16

// pinsOf includes the pin of a test.
func (r *Record) pinsOf(p *Point) (pins []api.ReplicaPin) {
	if r.Tested != "" && r.Tested == p.Name() {
		pins = append(pins, api.ReplicaPin{Reason: api.PinTest})
	}
	for _, pin := range r.Pins {
		if pin.Stored == p.Stored {
			pins = append(pins, api.ReplicaPin{Reason: api.PinReason(pin.Reason), Note: pin.Note, Until: pin.Until})
		}
	}
	return pins
}

func (r *Record) pinned(p *Point) bool { return len(r.pinsOf(p)) > 0 }

// pin adds a pin, or replaces the point's pin for the same reason. At the limit, a permanent pin takes the place of
// the newest temporary pin. Older pins are never displaced by a flood of temporary pins.
func (r *Record) pin(pin Pin) error {
	if r.stored(pin.Stored) == nil {
		return errOvertaken
	}
	pin.Note = oneLine(pin.Note)
	count, temporary := 0, -1
	for i, old := range r.Pins {
		switch {
		case old.Reason != pin.Reason:
			continue
		case old.Stored == pin.Stored:
			if !old.Until.IsZero() {
				r.Pins[i] = pin
			}
			return nil
		case !old.Until.IsZero():
			temporary = i
		}
		count++
	}
	switch {
	case count < MaxPins:
		r.Pins = append(r.Pins, pin)
	case pin.Until.IsZero() && temporary >= 0:
		r.Pins[temporary] = pin
	default:
		return api.Errorf(api.Full, "replica %s has reached its limit of %d %q pins", r.Name, MaxPins, pin.Reason).
			WithHint("lunarctl replica unpin %s POINT", r.Name)
	}
	return nil
}

// expirePins removes the pins whose time is over, or whose points were deleted.
func (r *Record) expirePins(now time.Time) {
	r.Pins = slices.DeleteFunc(r.Pins, func(pin Pin) bool {
		return !pin.Until.IsZero() && now.After(pin.Until) || slices.Contains(r.Garbage, pin.Stored)
	})
}

// Pin keeps a point from expiring.
func (e *Engine) Pin(ctx context.Context, pin Pin) error {
	_, err := e.update(ctx, func(r *Record) error { return r.pin(pin) })
	return err
}

// Unpin removes a point's pin for one reason, or all of its pins if the reason is empty.
func (e *Engine) Unpin(ctx context.Context, name, reason string) error {
	_, err := e.update(ctx, func(r *Record) error {
		if r.last(hasName(name)) == nil {
			return r.lacks("no point " + oneLine(name))
		}
		r.Pins = slices.DeleteFunc(r.Pins, func(pin Pin) bool {
			p := r.stored(pin.Stored)
			return p != nil && p.Name() == name && (reason == "" || pin.Reason == reason)
		})
		return nil
	})
	return err
}
