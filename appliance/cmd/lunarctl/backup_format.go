package main

import "github.com/spf13/cobra"

const envFileUsage = "file on the node with LUNAR_BACKUP_PASSWORD, or variables for restic or rclone " +
	"(default: /etc/lunar/backup.env)"

func addFormatFlags(cmd *cobra.Command, compress, encrypt *bool) {
	cmd.Flags().BoolVar(compress, "compress", false, "compress the backup's files with zstd")
	cmd.Flags().BoolVar(encrypt, "encrypt", false,
		"encrypt with the destination's passphrase, or LUNAR_BACKUP_PASSWORD from --env-file")
}
