package drbd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// showLimit bounds a query whose caller has no context.
const showLimit = 30 * time.Second

// errForeignMinor means that a Resource's minor belongs to another resource.
var errForeignMinor = errors.New("belongs to another resource")

// config is the part of a resource's configuration that /proc/drbd does not show.
type config struct {
	name        string
	minors      []int
	local, peer netip.AddrPort // invalid without a link
	send        sendTimeout    // zero where DRBD's default applies
}

// show asks the kernel for all resources.
func show(ctx context.Context) ([]config, error) {
	text, err := drbdsetup(ctx, "show", "all")
	return parseShow(text), err
}

func parseShow(text string) (all []config) {
	var remote bool
	for line := range strings.SplitSeq(text, "\n") {
		if name, found := strings.CutPrefix(line, "resource "); found {
			all = append(all, config{name: strings.TrimSuffix(name, " {")})
			continue
		}
		words := strings.Fields(strings.TrimSuffix(line, ";"))
		if len(all) == 0 || len(words) < 2 {
			continue
		}
		c := &all[len(all)-1]
		last := words[len(words)-1]
		switch words[0] {
		case "_remote_host", "_this_host":
			remote = words[0] == "_remote_host"
		case "address":
			if remote {
				c.peer, _ = netip.ParseAddrPort(last)
			} else {
				c.local, _ = netip.ParseAddrPort(last)
			}
		case "ko-count":
			c.send.attempts = int(number(last))
		case "timeout": // a comment follows it
			c.send.each = time.Duration(number(strings.TrimSuffix(words[1], ";"))) * tenth
		case "device":
			if minor, err := strconv.Atoi(last); err == nil {
				c.minors = append(c.minors, minor)
			}
		}
	}
	return all
}

// knownLink is what this process has learnt about the link of a resource whose minor is its own. It saves a
// call of show before each command.
type knownLink struct {
	local, peer netip.AddrPort
	send        sendTimeout
	link        Link // of the latest Connect, if this process made it
	discard     bool // likewise
}

// known maps a Resource to its knownLink.
var known sync.Map

// learn checks that the resource's minor, which must exist, is its own.
func (r Resource) learn(ctx context.Context) (knownLink, error) {
	if stored, found := known.Load(r); found {
		k, _ := stored.(knownLink)
		return k, nil
	}
	all, err := show(ctx)
	if err != nil {
		return knownLink{}, err
	}
	at := slices.IndexFunc(all, func(c config) bool { return slices.Contains(c.minors, r.Minor) })
	if at < 0 {
		return knownLink{}, r.notUp()
	}
	if all[at].name != r.name() {
		return knownLink{}, fmt.Errorf("/dev/drbd%d %w, %s", r.Minor, errForeignMinor, all[at].name)
	}
	k := knownLink{local: all[at].local, peer: all[at].peer, send: all[at].send}
	known.Store(r, k)
	return k, nil
}

// forgetMinor drops the knowledge about a minor that no longer exists.
func forgetMinor(minor int) {
	for key := range known.Range {
		if r, _ := key.(Resource); r.Minor == minor {
			known.Delete(r)
		}
	}
}

// minorOf returns the minor of the resource with the given name, if that is one of ours.
func minorOf(name string) (minor int, found bool) {
	for key := range known.Range {
		if r, _ := key.(Resource); r.name() == name {
			return r.Minor, true
		}
	}
	ours, _ := Resources(context.Background())
	for _, r := range ours {
		if r.name() == name {
			return r.Minor, true
		}
	}
	return 0, false
}
