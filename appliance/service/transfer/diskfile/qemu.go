package diskfile

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
)

const program = "qemu-img"

// Tool is qemu-img on this machine.
type Tool struct {
	path string
	user *syscall.Credential // nil for the caller's
	// converter is the socket of a service that runs qemu-img in this process's place, or empty.
	converter string
}

// Find finds qemu-img.
func Find() (Tool, error) {
	path, err := exec.LookPath(program)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil {
		return Tool{}, api.Errorf(api.Unavailable, "%s is not installed on this machine", program).
			WithHint(
				"install it: apt install qemu-utils (Fedora, SUSE and derivatives: the package qemu-img or qemu-tools)")
	}
	return Tool{path: path}, nil
}

// maxMessage bounds the bytes of qemu-img's output that an error quotes.
const maxMessage = 600

// toolError holds the exit code and standard error of a failed qemu-img.
type toolError struct {
	code    int
	summary string // the first lines
	stderr  string
}

func (f *toolError) Error() string { return f.summary[:min(len(f.summary), maxMessage)] }

// renameInError puts the name that the user knows in the place of the one that qemu-img was given.
func renameInError(err error, given, known string) error {
	if f, ok := errors.AsType[*toolError](err); ok {
		f.summary = strings.ReplaceAll(f.summary, given, known)
	}
	return err
}

const firstInherited = 3

// run runs qemu-img with access to the paths in a, and returns its output. It inherits sockets from
// the descriptor firstInherited on. qemu-img is killed when ctx or this process ends.
func (t Tool) run(ctx context.Context, a pathAccess, sockets []*os.File, args ...string) ([]byte, error) {
	if t.converter != "" {
		return runByConverter(ctx, t.converter, sockets, args)
	}
	cmd := exec.CommandContext(ctx, t.path, args...)
	var out, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = &out, &stderr, sockets
	cmd.Env = []string{"LC_ALL=C", "PATH=" + os.Getenv("PATH")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true, Credential: t.user}
	err := runConfined(cmd, a)
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case errors.As(err, &exit):
		return out.Bytes(), &toolError{exit.ExitCode(), summarizeStderr(stderr.String(), exit), stderr.String()}
	case err != nil:
		return nil, fmt.Errorf("%s: %w", program, err)
	}
	return out.Bytes(), nil
}

// summarizeStderr joins the first lines of qemu-img's messages into one.
func summarizeStderr(stderr string, exit *exec.ExitError) string {
	var lines []string
	for line := range strings.Lines(stderr) {
		if line = strings.TrimPrefix(strings.TrimSpace(line), program+": "); line != "" {
			lines = append(lines, line)
		}
	}
	if len(lines) == 0 {
		return exit.String()
	}
	return strings.Join(lines[:min(len(lines), 3)], "; ")
}

// blockSpec describes the source to qemu-img, which reads it from file. It uses JSON, so that no part of a path
// is parsed as an option, and it disables backing files.
func (s *sourceDisk) blockSpec(file map[string]any) string {
	n := map[string]any{"driver": formats[s.format].driver, "file": file}
	switch {
	case s.decoded:
		n["driver"] = formats[Raw].driver
	case s.format == QCOW2, s.format == VMDK:
		n["backing"] = nil
	case s.format == VHD:
		n["force_size_calc"] = "current_size" // qemu-img mostly defaults to the smaller geometry
	}
	text, _ := json.Marshal(n) //nolint:errchkjson // strings and nil
	return "json:" + string(text)
}

// runOn runs a command of qemu-img on a source. It opens a plain file itself, and so notices a machine that uses it.
// It inherits target unless that is nil.
func (t Tool) runOn(
	ctx context.Context, s *sourceDisk, target *os.File, command string, args ...string,
) ([]byte, error) {
	c, sockets := s.content, []*os.File{target, nil}
	run := func(a pathAccess, file map[string]any) ([]byte, error) {
		spec := s.blockSpec(file)
		out, err := t.run(ctx, a, sockets, append([]string{command, spec}, args...)...)
		return out, renameInError(err, spec, c.name)
	}
	switch {
	case c.device:
		return run(pathAccess{c.path: mayRead | unix.LANDLOCK_ACCESS_FS_IOCTL_DEV},
			map[string]any{"driver": "host_device", "filename": c.path, "read-only": true})
	case c.path != "":
		return run(pathAccess{c.path: mayRead}, map[string]any{"driver": "file", "filename": c.path, "read-only": true})
	}
	served, err := serveContent(c)
	if err != nil {
		return nil, err
	}
	sockets[1] = served.socket
	server := map[string]any{"type": "fd", "str": strconv.Itoa(firstInherited + 1)}
	out, err := run(nil, map[string]any{"driver": "nbd", "server": server, "read-only": true})
	if readErr := served.stop(ctx); readErr != nil {
		return nil, readErr
	}
	return out, err
}

// imageSize holds the virtual and the allocated size of an image.
type imageSize struct {
	Virtual int64 // bytes that a guest sees
	Data    int64 // bytes of them that are not holes
}

// measureOutput is the output of `qemu-img measure`.
type measureOutput struct {
	Required int64 `json:"required"`
	Whole    int64 `json:"fully-allocated"`
}

func (t Tool) measureAs(ctx context.Context, s *sourceDisk, as Format) (m measureOutput, err error) {
	out, err := t.runOn(ctx, s, nil, "measure", "--output=json", "-O", formats[as].driver)
	if err == nil {
		err = json.Unmarshal(out, &m)
	}
	return m, err
}

// measure returns the size of the image in a file.
func (t Tool) measure(ctx context.Context, s *sourceDisk) (imageSize, error) {
	plain, err := t.measureAs(ctx, s, Raw)
	if err != nil {
		return imageSize{}, s.explainFailure(err)
	}
	// For raw output qemu-img reports only the full size. For qcow2 both of its figures include the
	// same metadata, so their difference is the size of the holes.
	counted, err := t.measureAs(ctx, s, QCOW2)
	if err != nil {
		return imageSize{}, s.explainFailure(err)
	}
	data := plain.Whole - (counted.Whole - counted.Required)
	return imageSize{plain.Whole, max(0, min(data, plain.Whole))}, nil
}

// The exit codes of `qemu-img check`; with the last two a file can be read.
const (
	checkErrors      = 2 // the image is corrupt
	checkLeaks       = 3
	checkUnsupported = 63 // the format has no check: raw, VHD
)

// check refuses a file whose tables do not agree, or that is in use.
func (t Tool) check(ctx context.Context, s *sourceDisk) error {
	_, err := t.runOn(ctx, s, nil, "check")
	var f *toolError
	if err == nil || errors.As(err, &f) && (f.code == checkLeaks || f.code == checkUnsupported) {
		return nil
	}
	return s.explainFailure(err)
}

// explainFailure turns an error of qemu-img into a cause and advice.
func (s *sourceDisk) explainFailure(err error) error {
	var f *toolError
	if !errors.As(err, &f) {
		return err
	}
	says := func(text string) bool { return strings.Contains(f.stderr, text) }
	name := s.content.name
	repair := "nothing was imported. Unpack it, repair it and import that: qemu-img check -r all FILE"
	if s.content.path != "" {
		repair = "nothing was imported. Repair a copy and import that: cp " + terminal.ShellWord(s.content.path) +
			" COPY && qemu-img check -r all COPY"
	}
	switch {
	case says(`Failed to get`) && says("lock"):
		return inUseError(name)
	case says("not supported") || says("Unsupported"):
		return api.Errorf(api.Invalid, "%s uses a feature of %s that this machine's %s does not support: %v",
			name, s.format, program, f).WithHint("convert it to a raw file on the source system")
	case says("needs to be replayed"):
		return api.Errorf(api.Failed,
			"%s was not closed cleanly: its machine lost power, and its last changes are still in its log", name).
			WithHint("%s", repair)
	case s.format == QCOW2 && f.code == checkErrors && !says("exceeding the end of the file"):
		return api.Errorf(api.Failed,
			"%s was not closed cleanly, for example after a power failure: its tables are inconsistent",
			name).
			WithHint("%s", repair)
	}
	return damagedError(name, string(s.format), f.Error())
}

// Endpoint is an image that lunard serves by NBD.
type Endpoint struct{ Socket, Name string }

// convert copies s to an image, which must be large enough and read as all zeroes. Its writes overlap, because one
// at a time would leave the disk idle, and each would need its own commit. They have up to 2 MiB each, so they take as
// much of the node's memory as the reads of an export.
func (t Tool) convert(ctx context.Context, s *sourceDisk, to Endpoint) (err error) {
	escaped := strings.NewReplacer(",", ",,")
	server := "file.server.type=unix,file.server.path=" + escaped.Replace(to.Socket)
	var socket *os.File
	if t.user != nil || t.converter != "" { // who may not connect
		if socket, err = connect(ctx, to); err != nil {
			return err
		}
		defer func() { _ = socket.Close() }()
		server = "file.server.type=fd,file.server.str=" + strconv.Itoa(firstInherited)
	}
	target := "driver=raw,file.driver=nbd," + server + ",file.export=" + escaped.Replace(to.Name)
	_, err = t.runOn(ctx, s, socket, "convert", "-n", "--target-is-zero", "-S", "4k",
		"-W", "-m", strconv.Itoa(streamAhead), "--target-image-opts", target)
	return wrapToolError(err, "%s was not imported", s.content.name)
}

// connect returns a connection that a program can inherit.
func connect(ctx context.Context, to Endpoint) (*os.File, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", to.Socket)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	socket, _ := conn.(*net.UnixConn)
	return socket.File()
}

func wrapToolError(err error, format string, args ...any) error {
	var f *toolError
	if !errors.As(err, &f) {
		return err
	}
	return api.Errorf(api.Failed, format+": %s", append(args, f.Error())...)
}
