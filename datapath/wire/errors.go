package wire

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// errorCodec translates errors for the wire: sentinels by name, errnos by number.
type errorCodec []namedError

type namedError struct {
	name string
	err  error
}

func newErrorCodec(more map[string]error) errorCodec {
	t := errorCodec{
		{"stale", protocol.ErrStale},
		{"unreachable", protocol.ErrUnreachable},
		{"unsent", protocol.ErrUnsent},
		{"loading", protocol.ErrLoading},
		{"forgotten", protocol.ErrForgotten},
		{"outcome", protocol.ErrOutcome},
		{"draining", protocol.ErrDraining},
		{"deadline", context.DeadlineExceeded},
	}
	for _, name := range slices.Sorted(maps.Keys(more)) {
		t = append(t, namedError{name, more[name]})
	}
	return t
}

// noReservePrefix and a path make the name of a protocol.NoReserveError.
const noReservePrefix = "no-reserve:"

// Bounds of a Failure. Longer text is truncated and further causes are dropped.
const (
	maxText   = 4096
	maxCauses = 64
)

// encode converts err, which must not be nil.
func (t errorCodec) encode(err error) *wirepb.Failure {
	f := &wirepb.Failure{Text: strings.ToValidUTF8(err.Error(), "\uFFFD")}
	if len(f.Text) > maxText {
		f.Text = strings.ToValidUTF8(f.Text[:maxText], "")
	}
	for _, s := range t {
		if errors.Is(err, s.err) {
			f.Sentinels = append(f.Sentinels, s.name)
		}
	}
	if thick, ok := errors.AsType[*protocol.NoReserveError](err); ok {
		f.Sentinels = append(f.Sentinels, noReservePrefix+strings.ToValidUTF8(thick.Path, "\uFFFD"))
	}
	f.Errnos = appendErrnos(nil, err)
	return f
}

// appendErrnos appends the distinct errnos that err wraps.
func appendErrnos(found []uint32, err error) []uint32 {
	if len(found) >= maxCauses {
		return found
	}
	var errno syscall.Errno
	switch e := err.(type) { //nolint:errorlint // it walks the tree itself
	case syscall.Errno:
		if errno = e; !slices.Contains(found, uint32(errno)) {
			found = append(found, uint32(errno))
		}
	case interface{ Unwrap() error }:
		if inner := e.Unwrap(); inner != nil {
			found = appendErrnos(found, inner)
		}
	case interface{ Unwrap() []error }:
		for _, inner := range e.Unwrap() {
			found = appendErrnos(found, inner)
		}
	}
	return found
}

// remoteError is an error that the peer returned.
type remoteError struct {
	text   string
	causes []error
}

// Error implements error.
func (e *remoteError) Error() string { return e.text }

// Unwrap returns the errnos and those sentinels that both sides know.
func (e *remoteError) Unwrap() []error { return e.causes }

// decode returns the error that f describes.
func (t errorCodec) decode(f *wirepb.Failure) error {
	e := &remoteError{text: f.GetText()}
	for _, name := range f.GetSentinels() {
		if i := slices.IndexFunc(t, func(s namedError) bool { return s.name == name }); i >= 0 && len(e.causes) < maxCauses {
			e.causes = append(e.causes, t[i].err)
		}
	}
	for _, errno := range f.GetErrnos() {
		if errno > 0 && errno < 4096 && len(e.causes) < 2*maxCauses {
			e.causes = append(e.causes, syscall.Errno(errno))
		}
	}
	for _, name := range f.GetSentinels() {
		if path, ok := strings.CutPrefix(name, noReservePrefix); ok {
			return &protocol.NoReserveError{Path: path, Err: e}
		}
	}
	return e
}

// status converts a handler's error to a gRPC status.
func (t errorCodec) status(err error) error {
	if err == nil {
		return nil
	}
	f := t.encode(err)
	s, detailErr := status.New(codes.FailedPrecondition, f.Text).WithDetails(f)
	if detailErr != nil {
		return status.Error(codes.FailedPrecondition, f.Text)
	}
	return s.Err()
}

// failureOf returns the Failure attached to a gRPC error, if there is one.
func failureOf(err error) (*wirepb.Failure, bool) {
	s, ok := status.FromError(err)
	if !ok {
		return nil, false
	}
	for _, d := range s.Details() {
		if f, ok := d.(*wirepb.Failure); ok {
			return f, true
		}
	}
	return nil, false
}

// permanentErrors maps those errors of gRPC itself that a retry does not resolve.
var permanentErrors = map[codes.Code]error{
	codes.ResourceExhausted: unix.EMSGSIZE,
	codes.Unimplemented:     unix.EOPNOTSUPP,
	codes.InvalidArgument:   unix.EINVAL,
	codes.PermissionDenied:  unix.EPERM,
}

// fromCall converts the error of a gRPC call to the one that the Client returns.
func (t errorCodec) fromCall(ctx context.Context, operation string, err error) error {
	if err == nil {
		return nil
	}
	if f, ok := failureOf(err); ok {
		return t.decode(f)
	}
	if errno, ok := permanentErrors[status.Code(err)]; ok {
		return fmt.Errorf("%s: %s: %w", operation, status.Convert(err).Message(), errno)
	}
	return unreachable(ctx, operation, err)
}

// unreachable returns an ErrUnreachable: the operation may or may not have taken effect.
func unreachable(ctx context.Context, operation string, err error) error {
	switch {
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return fmt.Errorf("%s: %w: %w: %w", operation, protocol.ErrUnreachable, unix.ETIMEDOUT, ctx.Err())
	case ctx.Err() != nil:
		return fmt.Errorf("%s: %w: %w", operation, protocol.ErrUnreachable, ctx.Err())
	}
	return fmt.Errorf("%s: %w: %s", operation, protocol.ErrUnreachable, status.Convert(err).Message())
}
