package md

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/internal/clock"
)

const (
	sysBlock     = "/sys/block/"
	memberPrefix = "dev-"
)

func (a Array) attribute(name string) string { return sysBlock + string(a) + "/md/" + name }

func (a Array) get(name string) (string, error) {
	r := attributeReader{array: a}
	word := r.word(name)
	return word, r.err
}

func (a Array) set(name, value string) error {
	if err := writeAttribute(a.attribute(name), value); err != nil {
		return fmt.Errorf("set to %s: %w", value, err)
	}
	return nil
}

type setting struct{ name, value string }

// setAll stops at the first error.
func (a Array) setAll(settings ...setting) error {
	for _, s := range settings {
		if err := a.set(s.name, s.value); err != nil {
			return err
		}
	}
	return nil
}

func writeAttribute(path, value string) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = file.WriteString(value)
	return errors.Join(err, file.Close())
}

// attributeReader reads several attributes of an array, and keeps the first error.
type attributeReader struct {
	array Array
	err   error
}

func (r *attributeReader) text(name string) string {
	if r.err != nil {
		return ""
	}
	var text []byte
	text, r.err = os.ReadFile(r.array.attribute(name))
	return string(text)
}

// word returns an attribute's first word.
func (r *attributeReader) word(name string) string {
	word, _, _ := strings.Cut(strings.TrimSpace(r.text(name)), " ")
	return word
}

// number returns an attribute's first word, or 0 for a word such as "none".
func (r *attributeReader) number(name string) int64 {
	n, _ := strconv.ParseInt(r.word(name), 10, 64)
	return n
}

// isGone reports whether an error means that the attribute's array or member does not exist, or is being deleted.
func isGone(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENODEV) }

func deviceNumber(path string) (uint64, error) {
	var stat unix.Stat_t
	if err := unix.Stat(path, &stat); err != nil {
		return 0, fmt.Errorf("%s: %w", path, err)
	}
	if stat.Mode&unix.S_IFMT != unix.S_IFBLK {
		return 0, fmt.Errorf("%s: %w", path, unix.ENOTBLK)
	}
	return stat.Rdev, nil
}

func majorMinor(number uint64) string {
	return fmt.Sprintf("%d:%d", unix.Major(number), unix.Minor(number))
}

// memberFolder returns the name of the folder that a leg has among the attributes of its array.
func memberFolder(legPath string) (string, error) {
	number, err := deviceNumber(legPath)
	if err != nil {
		return "", err
	}
	target, err := os.Readlink("/sys/dev/block/" + majorMinor(number))
	return memberPrefix + filepath.Base(target), err
}

const busyPoll = 5 * time.Millisecond

// retryWhileBusy repeats a step that fails with EBUSY, until ctx ends.
func retryWhileBusy(ctx context.Context, step func() error) error {
	for {
		err := step()
		if !errors.Is(err, unix.EBUSY) {
			return err
		}
		if ended := clock.Sleep(ctx, busyPoll); ended != nil {
			return fmt.Errorf("%w: %w", err, ended)
		}
	}
}
