package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/service/backup/encryption"
	"lunar/appliance/service/transfer/diskfile"
)

const (
	// savedDatabaseName is bound into the envelope in place of the file's name, so that the file can be renamed.
	savedDatabaseName = "cluster save"
	minSavePassphrase = 12 // characters

	inputPath = "/proc/self/fd/0" // opens offlineDaemon.input from its start
)

func (c clusterCommands) saveCommand() *cobra.Command {
	var passphraseFile string
	var unencrypted bool
	cmd := c.verb("save FILE|- [--passphrase-file FILE | --unencrypted]",
		"Write the cluster's database, keys included, to a new file or a pipe",
		"lunarctl cluster save /root/cluster-2026-01-31 --passphrase-file passphrase.txt\n"+
			"lunarctl cluster save - --unencrypted | gpg --encrypt -r ops >cluster.gpg",
		takes(fileNames), func(ctx context.Context, args []string) error {
			if unencrypted == (passphraseFile != "") {
				return usagef("the database holds the cluster's keys: use either --passphrase-file FILE " +
					"to encrypt it, or --unencrypted")
			}
			passphrase, err := readPassphrase(passphraseFile)
			if err != nil {
				return err
			}
			if !unencrypted && utf8.RuneCountInString(passphrase) < minSavePassphrase {
				return usagef("the passphrase must have at least %d characters", minSavePassphrase)
			}
			if args[0] == diskfile.Pipe {
				return c.saveToPipe(ctx, passphrase)
			}
			return c.saveToFile(ctx, args[0], passphrase)
		})
	cmd.Flags().StringVar(&passphraseFile, "passphrase-file", "",
		"encrypt the database with the passphrase in this file; keep a copy outside the cluster")
	cmd.Flags().BoolVar(&unencrypted, "unencrypted", false, "save the cluster's keys in clear text")
	return cmd
}

// writeDatabase encrypts the database unless the passphrase is empty.
func (c clusterCommands) writeDatabase(ctx context.Context, w io.Writer, passphrase string) (api.Saved, error) {
	if passphrase == "" {
		return c.client.SaveCluster(ctx, w)
	}
	var plain bytes.Buffer
	saved, err := c.client.SaveCluster(ctx, &plain)
	if err != nil {
		return saved, err
	}
	key, err := encryption.NewKey(passphrase)
	if err != nil {
		return saved, err
	}
	n, err := w.Write(key.Seal(savedDatabaseName, plain.Bytes()))
	saved.Bytes = int64(n)
	return saved, err
}

// saveToFile writes the database to a file, which appears only when it is complete.
func (c clusterCommands) saveToFile(ctx context.Context, path, passphrase string) error {
	if _, err := os.Lstat(path); err == nil {
		return api.Errorf(api.Exists, "the file %s already exists", path).
			WithHint("choose another name, or remove the file")
	}
	file, err := os.CreateTemp(filepath.Dir(path), ".lunar-save-*") // mode 0600
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(file.Name()) }()
	saved, err := c.writeDatabase(ctx, file, passphrase)
	if err := firstError(err, file.Sync); err != nil {
		_ = file.Close()
		return err
	}
	if err := firstError(file.Close(), func() error { return diskfile.Commit(file.Name(), path, false) }); err != nil {
		return err
	}
	return c.printOne(saved, "%s: %s, revision %d; it holds the cluster's secrets",
		path, api.FormatSize(saved.Bytes), saved.Revision)
}

// saveToPipe writes the database to standard output and the summary to standard error.
func (c clusterCommands) saveToPipe(ctx context.Context, passphrase string) error {
	if terminal.Is(c.out) {
		return usagef("standard output is a terminal; send the database into a pipe or a file")
	}
	saved, err := c.writeDatabase(ctx, c.out, passphrase)
	if err != nil {
		return err
	}
	return c.onStderr().printOne(saved, "standard output: %s, revision %d; it holds the cluster's secrets",
		api.FormatSize(saved.Bytes), saved.Revision)
}

// restoreEncrypted passes lunard the decrypted database in memory, so that no clear copy remains on a disk.
func (c clusterCommands) restoreEncrypted(
	ctx context.Context, o *offlineDaemon, force bool, path, passphraseFile string,
) error {
	plain, err := decryptDatabase(path, passphraseFile)
	if err != nil {
		return err
	}
	fd, err := unix.MemfdCreate("database", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), path)
	defer func() { _ = file.Close() }()
	if _, err := file.Write(plain); err != nil {
		return err
	}
	o.input = file
	err = c.restore(ctx, o, force, "--restore", inputPath)
	if refused, ok := errors.AsType[*api.Error](err); ok {
		refused.Message = strings.ReplaceAll(refused.Message, inputPath, path)
	}
	return err
}

func decryptDatabase(path, passphraseFile string) (plain []byte, err error) {
	passphrase, err := readPassphrase(passphraseFile)
	if err != nil {
		return nil, err
	}
	envelope, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	key, err := encryption.KeyOf(passphrase, envelope)
	if err == nil {
		plain, err = key.Unseal(savedDatabaseName, envelope)
	}
	if errors.Is(err, encryption.ErrCorrupt) {
		return nil, api.Errorf(api.Invalid, "%s is damaged, or `cluster save` has not encrypted it", path).
			WithHint("restore a clear file without --passphrase-file, and a schedule's file with --from")
	}
	if err != nil {
		return nil, api.Errorf(api.Refused, "%s cannot be decrypted: %v", path, err)
	}
	return plain, nil
}
