package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab"
)

// checkBlocks is about how many blocks a check writes: twice the deepest load's commands.
const checkBlocks = 512

// checkBytes bounds a check with large blocks.
const checkBytes = 64 * mebibyte

// checkData writes the start of the LUN at url with a load's block size, depth and connections, and
// reads it back: through the target, and from its file.
func checkData(ctx context.Context, batch, url, file string, load Workload) error {
	ctx, cancel := context.WithTimeout(ctx, clientSlack)
	defer cancel()
	size := max(min(checkBlocks, checkBytes/load.Block)/load.Connections, 1) * load.Connections * load.Block
	load.Command, load.Size = "check", int64(size)
	load.Once, load.Random = load.Random, false
	output, err := lab.Run(ctx, append([]string{batch}, load.arguments(url, 0)...)...)
	if err != nil {
		return err
	}
	salt, err := strconv.ParseUint(strings.TrimSpace(output), 10, 64)
	if err != nil {
		return fmt.Errorf("the client's answer: %w", err)
	}
	return checkFile(file, size, salt)
}

// checkFile compares the start of a file with the pattern of client/batch.c. It reads past the page
// cache, since pages there would slow the target's direct writes.
func checkFile(path string, size int, salt uint64) error {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer f.Close() //nolint:errcheck // only read
	content, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return err
	}
	defer unix.Munmap(content) //nolint:errcheck // a whole mapping
	if _, err := f.ReadAt(content, 0); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	for at := 0; at < size; at += 8 {
		if binary.LittleEndian.Uint64(content[at:]) != uint64(at)+salt {
			return fmt.Errorf("%s does not hold what was written at byte %d", path, at)
		}
	}
	return nil
}
