package main

import (
	"context"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

const envFileUsage = "file on the node with LUNAR_BACKUP_PASSWORD, or variables for restic or rclone " +
	"(default: /etc/lunar/backup.env)"

func addFormatFlags(cmd *cobra.Command, compress, encrypt *bool) {
	cmd.Flags().BoolVar(compress, "compress", false, "compress the backup's files with zstd")
	cmd.Flags().BoolVar(encrypt, "encrypt", false,
		"encrypt with the destination's passphrase, or LUNAR_BACKUP_PASSWORD from --env-file")
}

// requireFormats refuses a node that would ignore those flags, and write plain files.
func requireFormats(ctx context.Context, client *api.Client, compress, encrypt bool) error {
	if !compress && !encrypt {
		return nil
	}
	return requireFeature(ctx, client, api.FeatureBackupFormats)
}
