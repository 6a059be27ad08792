package main

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/internal/textfile"
)

// destinationCommands implements `lunarctl backup destination`.
type destinationCommands struct{ *cli }

func (c destinationCommands) command() *cobra.Command {
	return noun("destination", "NFS, SMB and S3 destinations that all nodes use as dest:NAME", c.addCommand(),
		c.verb("list", "List the destinations", "lunarctl backup destination list", nil, c.list),
		c.verb("test NAME", "Write, read and delete a test file from every node",
			"lunarctl backup destination test nas", takes(c.destinationNames), c.test),
		c.verb("remove NAME", "Remove an unused destination, but keep its backups and its passphrase",
			"lunarctl backup destination remove nas", takes(c.destinationNames), c.remove),
		c.verb("purge NAME", "Delete the passphrase of a removed destination for good",
			"lunarctl backup destination purge nas", takes(noWords), c.purge))
}

func (c destinationCommands) addCommand() *cobra.Command {
	var r api.DestinationSpec
	var caFile, passphraseFile string
	cmd := c.verb("add NAME ADDRESS [--user USER] [--region REGION] [--ca-file FILE] "+
		"[--passphrase-file FILE | --unencrypted] [--replace] [--force]",
		"Test a destination from every node, and add it",
		"lunarctl backup destination add nas nas.example.org:/srv/backups --passphrase-file key.txt\n"+
			"lunarctl backup destination add files //files.example.org/backups --user lunar <password.txt\n"+
			"lunarctl backup destination add offsite https://s3.example.org/backups --user ACCESSKEY <secret-key.txt",
		takes(noWords, noWords), func(ctx context.Context, args []string) error { //nolint:gocritic // two arguments
			r.Name = args[0]
			if err := parseDestinationAddress(args[1], &r.DestinationSettings); err != nil {
				return err
			}
			if err := readPassphraseFile(&r, passphraseFile); err != nil {
				return err
			}
			if err := c.readCredentials(&r, caFile); err != nil {
				return err
			}
			return c.add(ctx, r)
		})
	cmd.Long = "Test a destination from every node, and add it. Other commands then accept it as " +
		"dest:NAME.\n\nADDRESS is HOST:/EXPORT for NFS, //HOST/SHARE for SMB, or https://HOST/BUCKET for " +
		"S3.\nHOST may be followed by :PORT, and ADDRESS by /FOLDER.\nThe SMB password or the S3 secret key " +
		"is read from standard input and is never shown again."
	f := cmd.Flags()
	f.StringVar(&r.User, "user", "", `SMB: the user name, with an optional domain; S3: the access key`)
	f.StringVar(&r.Region, "region", "", "S3: the bucket's region (default: as the server reports, or us-east-1)")
	f.StringVar(&caFile, "ca-file", "", "S3: PEM file of the private CA that signed the server's certificate")
	f.StringVar(&passphraseFile, "passphrase-file", "",
		"encrypt all backups with the passphrase in this file; keep a copy outside the cluster")
	f.BoolVar(&r.Unencrypted, "unencrypted", false,
		"NFS, http:// and SMB servers without encryption: send the backups in clear text")
	f.BoolVar(&r.Replace, "replace", false, "overwrite the settings of an existing destination")
	f.BoolVar(&r.Force, "force", false, "add it even if the test fails, for example to restore from a read-only share")
	return cmd
}

// parseDestinationAddress splits an address into type, server and share. The node validates the parts.
func parseDestinationAddress(address string, s *api.DestinationSettings) error {
	address = strings.Trim(address, " \t\r\n\ufeff")
	if strings.HasPrefix(address, `\\`) || strings.HasPrefix(address, "//") {
		address = "smb:" + strings.ReplaceAll(address, `\`, "/")
	} else if host, export, found := strings.Cut(address, ":/"); found && !strings.HasPrefix(export, "/") {
		address = "nfs://" + host + "/" + export
	}
	scheme, rest, _ := strings.Cut(address, "://")
	s.Type = strings.ToLower(scheme)
	s.Server, s.Share, _ = strings.Cut(rest, "/")
	switch s.Type {
	case api.DestinationNFS:
		s.Share = "/" + s.Share
	case api.DestinationSMB:
	case "http", "https":
		s.Server = s.Type + "://" + s.Server
		s.Type = api.DestinationS3
	default:
		return usagef("write the address as HOST:/EXPORT for NFS, //HOST/SHARE for SMB, or https://HOST/BUCKET for S3")
	}
	return nil
}

func readPassphraseFile(r *api.DestinationSpec, path string) (err error) {
	r.Passphrase, err = readPassphrase(path)
	return err
}

// readPassphrase returns the passphrase in a file, or "" for an empty path.
func readPassphrase(path string) (string, error) {
	if path == "" {
		return "", nil
	}
	text, err := textfile.Read(path)
	if err != nil {
		return "", err
	}
	passphrase := strings.TrimRight(string(text), "\r\n")
	if passphrase == "" || !utf8.ValidString(passphrase) {
		return "", usagef("--passphrase-file: %s is empty or is not text", path)
	}
	return passphrase, nil
}

func (c destinationCommands) readCredentials(r *api.DestinationSpec, caFile string) (err error) {
	if caFile != "" {
		text, err := textfile.Read(caFile)
		if err != nil {
			return err
		}
		if len(text) == 0 {
			return usagef("--ca-file: %s is empty", caFile)
		}
		r.CA = string(text)
	}
	switch {
	case r.Type == api.DestinationNFS:
	case r.User == "":
		err = usagef("--user is required: the SMB user name, or the S3 access key")
	case r.Type == api.DestinationS3:
		r.Secret, err = c.readWord("Secret key: ")
	default:
		r.Secret, err = c.readSecret("Password: ")
	}
	return err
}

func (c destinationCommands) add(ctx context.Context, r api.DestinationSpec) error {
	if r.Unencrypted { // Until 0.10: a 0.8 node needs no consent, and refuses the field.
		v, err := c.client.Version(ctx)
		if err != nil {
			return err
		}
		r.Unencrypted = slices.Contains(v.Features, api.FeatureProtectionChoice)
	}
	d, err := c.client.AddBackupDestination(ctx, r)
	if err != nil {
		return err
	}
	format := "%s is saved; use it as %s"
	args := []any{d.Address, api.DestinationPrefix + d.Name}
	for _, t := range d.Tests {
		format += "\ntest from %s: %s"
		args = append(args, t.Node, destinationTestCell(&t))
	}
	return c.printOne(d, format, args...)
}

func destinationTestCell(t *api.DestinationTest) string {
	if t.Down {
		return "skipped, the node is down"
	}
	return cmp.Or(t.Failure, "ok")
}

func (c destinationCommands) list(ctx context.Context, _ []string) error {
	all, err := c.client.BackupDestinations(ctx)
	if err != nil {
		return err
	}
	const header = "NAME TYPE ADDRESS USER PASSPHRASE SCHEDULES"
	return printList(c.cli, all, header, func(d *api.BackupDestination) []string {
		passphrase := "none"
		if d.Encrypted {
			passphrase = "set"
		}
		return []string{d.Name, d.Type, d.Address, d.User, passphrase, strings.Join(d.Schedules, ",")}
	})
}

func (c destinationCommands) test(ctx context.Context, args []string) error {
	d, err := c.client.TestBackupDestination(ctx, args[0])
	if err != nil {
		return err
	}
	err = printList(c.cli, d.Tests, "NODE RESULT", func(t *api.DestinationTest) []string {
		return []string{t.Node, destinationTestCell(t)}
	})
	if i := slices.IndexFunc(d.Tests, func(t api.DestinationTest) bool { return t.Failure != "" }); i >= 0 {
		return api.Errorf(api.Failed, "the test of %s failed on %s: %s", d.Name, d.Tests[i].Node, d.Tests[i].Failure)
	}
	return err
}

func (c destinationCommands) remove(ctx context.Context, args []string) error {
	err := c.client.RemoveBackupDestination(ctx, args[0])
	if api.CodeOf(err) == api.NotFound {
		return c.printDone("there is no backup destination %s: nothing to remove", args[0])
	}
	return firstError(err, func() error {
		return c.printDone("%s is removed; its backups remain on the server", args[0])
	})
}

func (c destinationCommands) purge(ctx context.Context, args []string) error {
	if err := c.client.PurgeBackupDestination(ctx, args[0]); err != nil {
		return err
	}
	return c.printDone("the passphrase of the removed destination %s is deleted", args[0])
}

func (c *cli) destinationNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.BackupDestinations(ctx))(func(d *api.BackupDestination) string { return d.Name })
}
