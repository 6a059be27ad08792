package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/service/transfer/diskfile"
)

// formatFlag adds --format and returns a function that parses it. An unset flag gives "".
func (c imageCommands) formatFlag(cmd *cobra.Command, usage string) func() (diskfile.Format, error) {
	text := cmd.Flags().String("format", "", usage+": "+diskfile.Formats)
	c.completeFlag(cmd, "format", fixedWords("raw", "qcow2", "vdi", "vhd", "vhdx", "vmdk"))
	return func() (diskfile.Format, error) {
		if *text == "" {
			return "", nil
		}
		f, err := diskfile.ParseFormat(*text)
		if err != nil {
			return "", usagef("--format: %v", err)
		}
		return f, nil
	}
}

func (c imageCommands) importCommand() *cobra.Command {
	var r api.Transfer
	var size string
	var disk int
	var format func() (diskfile.Format, error)
	cmd := c.verb("import FILE|- VOLUME/PATH [--format F] [--disk N] [--size S] [--thick] [--force]",
		"Create an image from a local file or a stream",
		"lunarctl image import vm1.vhdx Volume1/vm1.img\n"+
			"lunarctl image import appliance.ova Volume1/data.img --disk 2\n"+
			"ssh old-host cat /dev/vg/vm1 | lunarctl image import - Volume1/vm1.img --size 100GiB\n"+
			"zstdcat vm1.raw.zst | lunarctl image import - Volume1/vm1.img --size 107374182400",
		takes(fileNames, c.volumePrefixes), func(ctx context.Context, args []string) error {
			as, err := format()
			if err != nil {
				return err
			}
			r.Image = args[1]
			switch stream := diskfile.IsStream(args[0]); {
			case disk < 0, disk > 0 && stream:
				return usagef("--disk is the number of a disk in an OVA or OVF file, starting at 1")
			case stream:
				return c.importStream(ctx, args[0], size, as, r)
			case size != "":
				return usagef("--size is for a stream; a file's size is detected automatically")
			}
			return c.importFile(ctx, diskfile.ImportRequest{Path: args[0], Format: as, Disk: disk, Target: r})
		})
	cmd.Long = `Create an image from a local raw, qcow2, VDI, VHD, VHDX or VMDK file, or from a disk.

FILE may also be an OVA, an OVF, a VMDK descriptor or a first chunk (.000000000), with its other
files in the same folder. A compressed file (gzip, xz, zstd, bzip2) is unpacked in $TMPDIR or
/var/tmp. The second disk of an OVA becomes NAME-2.img next to NAME.img, and so on.

The format is detected from the content and reported; --format overrides it. A block device, or a
file named .raw, .dd, .iso or -flat.vmdk, needs --format if its content looks like another format.
So does an .img file that is much longer than the image that it begins with. A guest can make its
whole disk look like an image, so use --format raw for a raw disk from an untrusted guest. Files
that refer to external files (backing files, parents) and truncated files are refused. The image
appears only when it is complete. Holes are preserved, unless --thick allocates all space.

If FILE is -, a raw image is read from standard input. --size specifies its size, because an
interrupted stream ends just like a complete stream. If the stream is shorter, no image is created.`
	format = c.formatFlag(cmd, "the file's format, overriding detection")
	cmd.Flags().IntVar(&disk, "disk", 0, "import only this disk of an OVA or OVF, starting at 1")
	cmd.Flags().StringVar(&size, "size", "", "size of an image read from a pipe, such as 10GiB or a number of bytes")
	cmd.Flags().BoolVar(&r.Thick, "thick", false, thickUsage)
	cmd.Flags().BoolVar(&r.Force, "force", false, "replace an existing image: its data is lost")
	return cmd
}

func (c imageCommands) importFile(ctx context.Context, r diskfile.ImportRequest) error {
	volume, _, err := api.SplitImage(r.Target.Image)
	if err != nil {
		return err
	}
	r.Transfer, r.Notice = c.transfer, func(text string) { c.notice("%s", text) }
	r.Free = func(ctx context.Context) (int64, error) {
		v, err := c.client.Volume(ctx, volume)
		return v.Free, err
	}
	began := time.Now()
	result, err := diskfile.Import(ctx, r)
	if err != nil {
		return err
	}
	return c.printImport(ctx, &result, fmt.Sprintf("%s (%s)", r.Path, result.Format), began)
}

func endpoint(p api.TransferPoint) diskfile.Endpoint {
	return diskfile.Endpoint{Socket: p.Socket, Name: p.Name}
}

// printImport prints a line for each new image, and its warnings.
func (c imageCommands) printImport(
	ctx context.Context, r *diskfile.ImportResult, from string, began time.Time,
) (err error) {
	took := time.Since(began).Round(time.Millisecond)
	c.warnOfOvercommit(ctx, &r.Image)
	for i, image := range append([]api.Image{r.Image}, r.FurtherDisks...) {
		for _, w := range image.Warnings {
			c.notice("%s", w)
		}
		if err == nil && (i == 0 || !c.json) {
			err = c.printOne(r, "%s: %s, %s allocated, from %s in %v", image.Name(), api.FormatSize(image.Size),
				api.FormatSize(image.Allocated), from, took)
		}
	}
	return err
}

// importStream imports a raw image from a pipe.
func (c imageCommands) importStream(ctx context.Context, path, sizeText string, as diskfile.Format, r api.Transfer) (err error) {
	if sizeText == "" {
		return usagef("an image read from a pipe needs --size: otherwise a truncated stream cannot be detected")
	}
	if r.Size, err = api.ParseSize(sizeText); err != nil {
		return usagef("--size: %v", err)
	}
	if _, _, err := api.SplitImage(r.Image); err != nil {
		return err
	}
	name, in := "standard input", c.in
	if path != diskfile.Pipe {
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		defer func() { _ = file.Close() }()
		name, in = path, file
	} else if terminal.Is(c.in) {
		return usagef("standard input is a terminal; send the image through a pipe")
	}
	stream, err := diskfile.OpenStream(ctx, name, in, as)
	if err != nil {
		return err
	}
	began := time.Now()
	image, err := c.transfer(ctx, r, func(ctx context.Context, p api.TransferPoint) error {
		return stream.Import(ctx, r.Size, p.Size, endpoint(p))
	})
	if err != nil {
		return err
	}
	image.Warnings = append(image.Warnings, stream.Warnings()...)
	return c.printImport(ctx, &diskfile.ImportResult{Image: image}, name, began)
}

// transfer runs a transfer and shows its progress.
func (c imageCommands) transfer(ctx context.Context, r api.Transfer, use func(context.Context, api.TransferPoint) error) (image api.Image, err error) {
	err = c.withProgress(ctx, r.Image, func() (err error) {
		image, err = c.client.Transfer(ctx, r, use)
		return err
	})
	return image, err
}

func (c imageCommands) exportCommand() *cobra.Command {
	var force bool
	r := api.Transfer{Export: true}
	var format func() (diskfile.Format, error)
	cmd := c.verb("export VOLUME/PATH[@SNAPSHOT] FILE|- [--format F] [--force] [--unverified]",
		"Copy an image to a new local file, or into a pipe",
		"lunarctl image export Volume1/vm1.img vm1.qcow2\n"+
			"lunarctl image export Volume1/vm1.img@monday vm1-monday.vhdx\n"+
			"lunarctl image export Volume1/vm1.img - | restic backup --stdin --stdin-filename vm1.img",
		takes(c.mappableNames, fileNames), func(ctx context.Context, args []string) error {
			as, err := format()
			if err != nil {
				return err
			}
			r.Image = args[0]
			if diskfile.IsStream(args[1]) {
				return c.exportStream(ctx, r, args[1], as)
			}
			return c.exportFile(ctx, r, args[1], as, force)
		})
	cmd.Long = `Copy an image, or a snapshot of it, to a new local raw, qcow2, VDI, VHD, VHDX or VMDK file. Holes
are preserved.

The extension of FILE, or --format, selects the format. On XFS the file is a point-in-time copy,
even while initiators write to the image. The file appears only when it is complete.

If FILE is -, the raw image is written to standard output. To make the shell report a failure
earlier in a pipeline, use: set -o pipefail.`
	format = c.formatFlag(cmd, "the file's format")
	cmd.Flags().BoolVar(&force, "force", false, "replace an existing file")
	cmd.Flags().BoolVar(&r.Unverified, "unverified", false, unverifiedUsage)
	return cmd
}

func (c imageCommands) exportFile(
	ctx context.Context, r api.Transfer, path string, as diskfile.Format, force bool,
) error {
	if as == "" {
		as = diskfile.ByName(path)
	}
	if as == "" {
		return usagef("%s: its extension is not a known format; use --format: %s", path, diskfile.Formats)
	}
	tool, err := diskfile.Find()
	if err != nil {
		return err
	}
	if err := diskfile.CheckDestination(path, force); err != nil {
		return err
	}
	return c.exportTo(ctx, r, fmt.Sprintf("%s (%s)", path, as), func(ctx context.Context, p api.TransferPoint) error {
		return tool.Export(ctx, endpoint(p), path, as, force)
	})
}

// exportTo calls save to read the image and prints the result.
func (c imageCommands) exportTo(
	ctx context.Context, r api.Transfer, to string, save func(context.Context, api.TransferPoint) error,
) error {
	began, taken := time.Now(), time.Time{}
	image, err := c.transfer(ctx, r, func(ctx context.Context, p api.TransferPoint) error {
		taken = p.Taken
		return save(ctx, p)
	})
	if err != nil {
		return err
	}
	return c.printOne(image, "%s: %s of %s as it was at %s, in %v", to, api.FormatSize(image.Size), r.Image,
		timeCell(taken), time.Since(began).Round(time.Millisecond))
}

// exportStream writes an image to a pipe and the summary to standard error.
func (c imageCommands) exportStream(ctx context.Context, r api.Transfer, path string, as diskfile.Format) error {
	if as != "" && as != diskfile.Raw {
		return usagef("--format %s: only raw images can be written to a pipe; specify a file name for other formats",
			as)
	}
	to, out := "standard output", c.out
	if path != diskfile.Pipe {
		file, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		defer func() { _ = file.Close() }()
		to, out = path, file
	} else if terminal.Is(c.out) {
		return usagef("standard output is a terminal; send the image into a pipe or a file")
	}
	return imageCommands{c.onStderr()}.exportTo(ctx, r, to, func(ctx context.Context, p api.TransferPoint) error {
		return diskfile.StreamOut(ctx, endpoint(p), p.Size, out)
	})
}
