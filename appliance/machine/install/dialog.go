package install

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/machine/firstboot"
)

// dialog is an interactive installation. It prints plain lines, which work on every serial terminal.
type dialog struct {
	*Installer
	input *bufio.Scanner
}

// Interactive asks for a disk until an installation succeeds, and then restarts the machine or powers it off.
func (in *Installer) Interactive(ctx context.Context, input io.Reader) error {
	g := dialog{in, bufio.NewScanner(input)}
	for {
		disks, err := g.scan(ctx)
		if err != nil {
			return err
		}
		settings := g.settings()
		usable := g.list(disks)
		for _, problem := range settings.Problems {
			g.say("Ignored setting: %s", problem)
		}
		d, err := g.choose(ctx, usable)
		if err != nil {
			return err
		}
		if d == nil {
			continue
		}
		unlock, err := g.install(ctx, *d, settings)
		if err == nil {
			err = g.finish(ctx, settings.Finish == firstboot.FinishPowerOff)
			unlock()
			return err
		}
		g.say("Error: %v", err)
		if _, err := g.ask(ctx, "Press Enter to list the disks again."); err != nil {
			return err
		}
	}
}

// list shows the disks, and returns the usable disks in the order of their numbers. They come last, so that they
// stay on a short screen.
func (g dialog) list(disks []disk) (usable []disk) {
	g.say("")
	g.say("Install Lunar %s", g.manifest.Version)
	g.say("")
	for _, d := range disks {
		if reason := d.unusable(g.manifest.layout().minSize()); reason != "" {
			g.say(" -  %s", d)
			g.say("    Not usable: %s", reason)
		} else {
			usable = append(usable, d)
		}
	}
	for i, d := range usable {
		g.say("%2d  %s", i+1, d)
		g.say("    Content: %s", d.content())
	}
	if len(usable) == 0 {
		g.say("No usable disk was found.")
	}
	g.say("")
	return usable
}

// choose returns the disk that the user has selected and confirmed, or nil. There is no default.
func (g dialog) choose(ctx context.Context, usable []disk) (*disk, error) {
	answer, err := g.ask(ctx, "Number of the disk to install on (Enter rescans):")
	if err != nil || answer == "" {
		return nil, err
	}
	i := slices.IndexFunc(usable, func(d disk) bool { return d.Name == strings.TrimPrefix(answer, "/dev/") })
	if number, err := strconv.Atoi(answer); err == nil {
		i = number - 1
	}
	if i < 0 || i >= len(usable) {
		g.say("%.40q is not the number of a usable disk.", answer)
		return nil, nil
	}
	g.announce(usable[i])
	phrase := "erase " + usable[i].Name
	for answer = ""; answer == "" && err == nil; { // a terminal that sends CR LF produces an empty line
		answer, err = g.ask(ctx, fmt.Sprintf("Type %q to continue, or \"no\":", phrase))
	}
	if answer != phrase {
		g.say("Not confirmed. Nothing was written.")
		return nil, err
	}
	return &usable[i], nil
}

func (g dialog) finish(ctx context.Context, powerOff bool) error {
	action := "restart"
	if powerOff {
		action = "power off"
	}
	if _, err := g.ask(ctx, "Press Enter to "+action+", then remove the installation medium."); err != nil {
		return err
	}
	return g.shutDown(powerOff)
}

// ask returns the next line in lower case, without extra spaces. After an error it must not be called again.
func (g dialog) ask(ctx context.Context, prompt string) (string, error) {
	fmt.Fprint(g.out, prompt, " ")
	scanned := make(chan bool, 1)
	go func() { scanned <- g.input.Scan() }()
	select {
	case <-ctx.Done():
		return "", ctx.Err()
	case ok := <-scanned:
		if !ok {
			return "", fmt.Errorf("read the answer: %w", cmp.Or(g.input.Err(), io.EOF))
		}
	}
	return strings.ToLower(strings.Join(strings.Fields(strings.TrimPrefix(g.input.Text(), "\ufeff")), " ")), nil
}
