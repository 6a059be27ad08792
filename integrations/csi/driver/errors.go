package driver

import (
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
	"lunar/integrations/csi/host"
)

// refusalCodes lists the API's errors that mean that nothing was done.
var refusalCodes = map[api.Code]codes.Code{
	api.Invalid:      codes.InvalidArgument,
	api.NotFound:     codes.NotFound,
	api.Exists:       codes.AlreadyExists,
	api.Refused:      codes.FailedPrecondition,
	api.Busy:         codes.FailedPrecondition,
	api.Full:         codes.ResourceExhausted,
	api.Unauthorized: codes.Unauthenticated,
	api.Forbidden:    codes.PermissionDenied,
}

// toStatus gives an error its gRPC code. A request with an unknown outcome gets Unavailable:
// Kubernetes then repeats it even for a deleted claim, and no image is leaked.
func toStatus(err error) error {
	if _, ok := status.FromError(err); ok {
		return err
	}
	code := codes.Internal
	var e *api.Error
	switch {
	case errors.Is(err, host.ErrRefused):
		code = codes.FailedPrecondition
	case errors.Is(err, host.ErrNotReady):
		code = codes.Unavailable
	case !errors.As(err, &e):
	case e.Code == api.Unauthorized:
		return status.Errorf(refusalCodes[e.Code], "%v; put a valid token into the driver's Secret", err)
	case refusalCodes[e.Code] != codes.OK:
		code = refusalCodes[e.Code]
	default:
		code = codes.Unavailable
	}
	return status.Error(code, err.Error())
}

func invalid(format string, args ...any) error {
	return status.Errorf(codes.InvalidArgument, format, args...)
}

// required refuses an empty field.
func required(field, value string) error {
	if value == "" {
		return invalid("the %s is missing", field)
	}
	return nil
}

func isNotFound(err error) bool { return api.CodeOf(err) == api.NotFound }
