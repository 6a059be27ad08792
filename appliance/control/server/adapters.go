package server

import (
	"context"
	"encoding/json"
	"io"
	"strconv"

	"lunar/appliance/api"
)

// infallible adapts a getter to value0.
func infallible[Out any](get func() Out) func(context.Context) (Out, error) {
	return func(context.Context) (Out, error) { return get(), nil }
}

// revertImage spreads a request's body over the arguments of Revert.
func revertImage(
	revert func(ctx context.Context, volume, path, name string, force bool) (api.Image, error),
) func(context.Context, string, string, api.RevertImage) (api.Image, error) {
	return func(ctx context.Context, volume, name string, r api.RevertImage) (api.Image, error) {
		return revert(ctx, volume, r.Path, name, r.Force)
	}
}

// repairSteps streams a repair's steps and then its outcome. A failure before the first step is an
// ordinary error response.
func repairSteps(
	repair func(context.Context, string, api.Repair, func(api.RepairStep) error) (api.RepairResult, error),
) func(context.Context, string, api.Repair, func(api.RepairStep) error) error {
	return func(ctx context.Context, volume string, r api.Repair, send func(api.RepairStep) error) error {
		begun := false
		result, err := repair(ctx, volume, r, func(step api.RepairStep) error {
			begun = true
			return send(step)
		})
		switch {
		case err == nil:
			return send(api.RepairStep{Phase: "done", Result: &result})
		case begun:
			_ = send(api.RepairStep{Phase: "failed", Error: asError(err)})
		}
		return err
	}
}

// beginBackup responds with the backup. An attached caller gets it as a JSON line, followed by an
// api.BackupEnd when the backup ends.
func beginBackup(pattern string, begin func(context.Context, api.BeginBackup) (api.Backup, error),
	await func(context.Context, api.Backup) string, request argument[api.BeginBackup],
) Route {
	return newRoute(pattern, jsonValue[api.Backup](), request.inputs, func(x *routeCall) error {
		in, err := request.parse(x)
		if err != nil {
			return err
		}
		backup, err := begin(x.r.Context(), in)
		if err != nil {
			return err
		}
		if !in.Attached {
			return reply(x.w, backup)
		}
		ctx, cancel := context.WithCancel(x.r.Context())
		defer cancel()
		x.w.Header().Set("Content-Type", mediaJSONLines)
		forbidBuffering(x.w.Header())
		if x.sendLine(backup) != nil {
			cancel()
		}
		stop := x.keepAlive()
		reason := await(ctx, backup)
		stop()
		return encode(x.w, api.BackupEnd{Reason: reason})
	})
}

// saveCluster sends the database as the body, and its description in api.SavedHeader.
func saveCluster(pattern string, save func(context.Context) (api.Saved, io.ReadCloser, error)) Route {
	return newRoute(pattern, Response{MediaType: mediaBinary}, nil, func(x *routeCall) error {
		saved, file, err := save(x.r.Context())
		if err != nil {
			return err
		}
		defer func() { _ = file.Close() }()
		description, err := json.Marshal(saved)
		if err != nil {
			return err
		}
		x.w.Header().Set("Content-Type", mediaBinary)
		x.w.Header().Set("Content-Length", strconv.FormatInt(saved.Bytes, 10))
		x.w.Header().Set(api.SavedHeader, string(description))
		_, err = io.Copy(x.w, file)
		return err
	})
}
