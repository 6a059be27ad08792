package main

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/machine/slot"
	"lunar/appliance/service/transfer/diskfile"
)

func (c systemCommands) status(context.Context, []string) error {
	s, err := slot.Local()
	if err != nil {
		return err
	}
	st, err := s.Status()
	if err != nil {
		return systemError(err)
	}
	return c.printSlots(&st)
}

func (c systemCommands) printSlots(st *slot.Status) error {
	if c.json {
		return c.printJSON(st)
	}
	err := c.printTable("SLOT VERSION BOOTED DEFAULT TRIES-LEFT FAILED", display.Rows(st.Slots, func(s *slot.Slot) []string {
		left := ""
		if s.Left > 0 {
			left = fmt.Sprint(s.Left)
		}
		yes := display.YesOrEmpty
		return []string{s.Name, s.Version, yes(s.Booted), yes(s.Default), left, yes(s.Failed)}
	}))
	if err == nil {
		_, err = display.Fprintf(c.out, "\n%s\n", st.Text)
	}
	return err
}

var systemError = slot.APIError

func (c systemCommands) updateCommand() *cobra.Command {
	var reboot, forceReboot, force, allowUnsigned bool
	cmd := c.verb("update FILE|URL|- [--reboot | --force-reboot] [--force] [--allow-unsigned]",
		"Write an update to the inactive slot, for the next boot",
		"lunarctl system update lunar-2.0.lunar --reboot\n"+
			"lunarctl system update https://updates.example/lunar-2.0.lunar",
		takes(fileNames), func(ctx context.Context, args []string) error {
			s, err := slot.Local()
			if err != nil {
				return err
			}
			m, err := s.Update(ctx, c.updateSource(args[0]), slot.UpdateOptions{Older: force, Progress: c.slotProgress(),
				SignedOnly: !allowUnsigned,
				Check:      func(version string) error { return c.localNode().CheckVersion(ctx, version) }})
			if err != nil {
				return systemError(err)
			}
			c.beginTrial(ctx, m.Version)
			if !reboot && !forceReboot {
				return c.printOne(m, "%s is written; the next boot tries it: `lunarctl system reboot`", m.Version)
			}
			if err := c.printOne(m, "%s is written; the next boot tries it", m.Version); err != nil {
				return err
			}
			return c.handOverAndReboot(ctx, forceReboot)
		})
	cmd.Long = "Write an update to the inactive slot, to be tried at the next boot. A file is fully verified " +
		"before\nanything is written. The update must be signed with the key in /etc/lunar/update.pem or, " +
		"failing that,\nin the image. The machine remains bootable if power fails at any point."
	cmd.Flags().BoolVar(&allowUnsigned, "allow-unsigned", false,
		"install the update unverified if the node has no key")
	cmd.Flags().BoolVar(&reboot, "reboot", false, rebootUsage)
	cmd.Flags().BoolVar(&forceReboot, "force-reboot", false, forceRebootUsage)
	cmd.Flags().BoolVar(&force, "force", false, "allow a version older than the running version")
	return cmd
}

// beginTrial records what the image on trial must achieve. A full state partition must not prevent an update.
func (c systemCommands) beginTrial(ctx context.Context, version string) {
	if err := c.localNode().BeginTrial(ctx, version); err != nil {
		_, _ = display.Fprintf(c.err, "lunarctl: %s will be kept without a check of the volumes: %v\n", version, err)
	}
}

// slotProgress returns a callback that shows an update's progress, or nil without a terminal.
func (c systemCommands) slotProgress() func(done, size int64) {
	file, ok := c.err.(*os.File)
	if !ok || c.json {
		return nil
	}
	if info, err := file.Stat(); err != nil || info.Mode()&os.ModeCharDevice == 0 {
		return nil
	}
	return func(done, size int64) {
		var end display.Text
		if done == size {
			end = "\n"
		}
		_, _ = display.Fprintf(c.err, "\r%3d%% of %s%s", done*100/size, api.FormatSize(size), end)
	}
}

// updateSource returns the source for a file name, a URL or "-".
func (c systemCommands) updateSource(name string) slot.Source {
	if name == diskfile.Pipe {
		return slot.Source{Open: func(context.Context) (io.ReadCloser, error) { return io.NopCloser(c.in), nil }}
	}
	if !strings.HasPrefix(name, "http://") && !strings.HasPrefix(name, "https://") {
		return slot.File(name)
	}
	return slot.Source{Open: func(ctx context.Context) (io.ReadCloser, error) {
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, name, http.NoBody)
		if err != nil {
			return nil, err
		}
		resp, err := http.DefaultClient.Do(r)
		if err != nil {
			return nil, err
		}
		if resp.StatusCode != http.StatusOK {
			_ = resp.Body.Close()
			return nil, fmt.Errorf("%s: %s", name, resp.Status)
		}
		return resp.Body, nil
	}}
}

func (c systemCommands) rollbackCommand() *cobra.Command {
	var reboot, forceReboot, force bool
	cmd := c.verb("rollback [--reboot | --force-reboot] [--force]",
		"Roll back to the previous slot, on trial, at the next boot",
		"lunarctl system rollback --reboot", nil, func(ctx context.Context, _ []string) error {
			s, err := slot.Local()
			if err != nil {
				return err
			}
			st, err := s.Status()
			if err == nil {
				err = c.localNode().CheckVersion(ctx, st.Other().Version)
			}
			if err == nil {
				st, err = s.Rollback(force)
			}
			if err != nil {
				return systemError(err)
			}
			c.beginTrial(ctx, st.Other().Version)
			if err := c.printSlots(&st); err != nil || !reboot && !forceReboot {
				return err
			}
			return c.handOverAndReboot(ctx, forceReboot)
		})
	cmd.Flags().BoolVar(&reboot, "reboot", false, rebootUsage)
	cmd.Flags().BoolVar(&forceReboot, "force-reboot", false, forceRebootUsage)
	cmd.Flags().BoolVar(&force, "force", false, "even if the slot has failed an earlier trial")
	return cmd
}

func (c systemCommands) bundleCommand() *cobra.Command {
	var version, key string
	cmd := c.verb("bundle IMAGE FILE --version V [--key SECRET]", "Create an update bundle from a slot's image",
		"lunarctl system bundle slot.img lunar-2.0.lunar --version 2.0 --key secret.pem",
		takes(fileNames, fileNames), //nolint:gocritic // two arguments
		func(_ context.Context, args []string) error {
			if err := rejectPipe(args[1], "the update"); err != nil {
				return err
			}
			return c.writeBundle(args[0], args[1], version, key)
		})
	cmd.Flags().StringVar(&version, "version", "", "the image's version")
	cmd.Flags().StringVar(&key, "key", "", "sign with this key, created by 'openssl genpkey -algorithm ed25519'")
	_ = cmd.MarkFlagRequired("version")
	return cmd
}

// writeBundle writes an update to a file, which appears only when it is complete.
func (c systemCommands) writeBundle(image, file, version, keyFile string) error {
	in, err := os.Open(image)
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }()
	var sign ed25519.PrivateKey
	if keyFile != "" {
		if sign, err = slot.SecretKey(keyFile); err != nil {
			return err
		}
	}
	out, err := os.CreateTemp(filepath.Dir(file), ".lunar-bundle-*")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(out.Name()) }()
	m, err := slot.Pack(out, in, version, sign)
	if err == nil {
		err = cmp.Or(out.Sync(), out.Chmod(0o644), out.Close())
	}
	if err != nil {
		return systemError(err)
	}
	if err := os.Rename(out.Name(), file); err != nil {
		return err
	}
	return c.printOne(m, "%s: %s, %s of image", file, m.Version, api.FormatSize(m.Size))
}
