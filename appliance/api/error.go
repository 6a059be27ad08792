package api

import (
	"errors"
	"fmt"
	"net/http"
)

// Code is the kind of an Error.
type Code string

// The codes.
const (
	Invalid     Code = "invalid"     // the request is malformed
	NotFound    Code = "not-found"   // the object does not exist
	Exists      Code = "exists"      // the object exists already
	Refused     Code = "refused"     // it would lose something; Force overrides
	Busy        Code = "busy"        // the object is in use
	Full        Code = "full"        // no space, or a limit is reached
	Unavailable Code = "unavailable" // it exists but cannot be used now
	Failed      Code = "failed"      // it was tried and went wrong
	Unreachable Code = "unreachable" // no node answers, or it has not started

	Unauthorized Code = "unauthorized" // the token is missing, unknown, revoked or expired
	Forbidden    Code = "forbidden"    // the token lacks the right
	TooMany      Code = "too-many"     // a rate limit; the call was not executed
	TooLarge     Code = "too-large"    // the request's body
	MediaType    Code = "media-type"   // the body's Content-Type is not the route's

	Reauthenticate Code = "reauthenticate" // a console user must enter the password again; the call was not executed
)

var httpStatuses = map[Code]int{
	Invalid:     http.StatusBadRequest,
	NotFound:    http.StatusNotFound,
	Exists:      http.StatusConflict,
	Refused:     http.StatusPreconditionFailed,
	Busy:        http.StatusLocked,
	Full:        http.StatusInsufficientStorage,
	Unavailable: http.StatusServiceUnavailable,
	Failed:      http.StatusInternalServerError,

	Unauthorized: http.StatusUnauthorized,
	Forbidden:    http.StatusForbidden,
	TooMany:      http.StatusTooManyRequests,
	TooLarge:     http.StatusRequestEntityTooLarge,
	MediaType:    http.StatusUnsupportedMediaType,

	Reauthenticate: http.StatusForbidden,
}

// Status returns the HTTP status for the code.
func (c Code) Status() int {
	if s, ok := httpStatuses[c]; ok {
		return s
	}
	return http.StatusInternalServerError
}

// Error is a refusal or a failure.
type Error struct {
	Code    Code   `json:"code"`
	Message string `json:"message"`        // what failed and why
	Hint    string `json:"hint,omitempty"` // what to do

	Reason  ErrorReason `json:"reason,omitempty"`  // set if a caller may act on this particular error
	Subject string      `json:"subject,omitempty"` // the object that the reason is about, if it has one
}

// Error returns the message, followed by the hint.
func (e *Error) Error() string {
	if e.Hint == "" {
		return e.Message
	}
	return e.Message + "; " + e.Hint
}

// Errorf makes an Error without a hint.
func Errorf(code Code, format string, args ...any) *Error {
	return &Error{Code: code, Message: fmt.Sprintf(format, args...)}
}

// Reworded returns a copy of e with another message.
func (e *Error) Reworded(format string, args ...any) *Error {
	out := *e
	out.Message = fmt.Sprintf(format, args...)
	return &out
}

// WithHint sets the advice for the user and returns e.
func (e *Error) WithHint(format string, args ...any) *Error {
	e.Hint = fmt.Sprintf(format, args...)
	return e
}

// CodeOf returns the code of an error, or Failed if it is not an *Error.
func CodeOf(err error) Code {
	var e *Error
	if errors.As(err, &e) {
		return e.Code
	}
	return Failed
}

// The exit codes of lunarctl.
const (
	ExitOK          = 0
	ExitFailed      = 1
	ExitUsage       = 2
	ExitUnreachable = 3
)

// ExitCode returns lunarctl's exit code for the error of a call.
func ExitCode(err error) int {
	switch {
	case err == nil:
		return ExitOK
	case CodeOf(err) == Unreachable:
		return ExitUnreachable
	}
	return ExitFailed
}
