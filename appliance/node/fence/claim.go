package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"lunar/datapath/device"
)

// claimIncarnation, with node number 0, distinguishes the key of a Claim from the keys of members.
const claimIncarnation = 0x4c554e41

func claimKey(owner string) device.ReservationKey {
	key, _ := device.NewReservationKey(ClusterHash(owner), 0, claimIncarnation) // it is never zero
	return key
}

// Claim keeps other nodes from adding a LUN while this node checks, formats and marks it. Each node registers before
// it reads the keys, so two nodes cannot both succeed. It makes no reservation, so a crash locks nobody out.
type Claim struct {
	LUN     LUN
	Owner   string // see Options.Owner
	Cluster string // "" on a standalone node

	registered bool
}

// Take returns ErrForeign if the LUN has keys of other hosts. With takeOver it removes them instead.
func (c *Claim) Take(ctx context.Context, takeOver bool) error {
	key := claimKey(c.Owner)
	found, err := c.LUN.ReadKeys(ctx)
	if err != nil {
		return err
	}
	switch err := c.checkForeign(found); {
	case err != nil && !takeOver:
		return err
	case err != nil:
		c.registered = true
		if _, err := c.LUN.RegisterIgnore(ctx, key); err != nil {
			return err
		}
		if err := c.LUN.Clear(ctx, key); err != nil {
			return err
		}
	case slices.ContainsFunc(found.Keys, c.isMember): // registering could replace this node's key as a member
		return nil
	}
	c.registered = true // also if the answer is lost
	if _, err := c.LUN.RegisterIgnore(ctx, key); err != nil {
		return err
	}
	if found, err = c.LUN.ReadKeys(ctx); err != nil {
		return err
	}
	return c.checkForeign(found)
}

func (c *Claim) isMember(k device.ReservationKey) bool {
	return c.Cluster != "" && k.Cluster() == ClusterHash(c.Cluster)
}

func (c *Claim) checkForeign(found device.Registrations) error {
	for _, k := range found.Keys {
		if k != claimKey(c.Owner) && !c.isMember(k) {
			return fmt.Errorf("%w: it has the key %s", ErrForeign, k)
		}
	}
	return nil
}

// Release removes the key. It follows every Take, even one that has failed.
func (c *Claim) Release(ctx context.Context) error {
	if !c.registered {
		return nil
	}
	c.registered = false
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawLimit)
	defer cancel()
	if _, err := c.LUN.Unregister(ctx, claimKey(c.Owner)); !errors.Is(err, device.ErrReservationConflict) {
		return err
	}
	return nil // there was none
}
