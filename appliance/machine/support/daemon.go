package support

import (
	"context"
	"encoding/json"
	"sync"

	"lunar/appliance/api"
)

// The bytes of one answer of the API, and of the event log.
const (
	maxAnswer = 256 << 10
	maxEvents = 1 << 20
)

type daemonQuery func(context.Context) File

// Daemon collects what a lunard knows. Without quorum some queries fail, and the others are still collected.
func Daemon(ctx context.Context, c *api.Client) []File {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	queries := []daemonQuery{
		ask("version", c.Version), ask("settings", c.Settings), ask("status", c.Status), ask("cluster", c.Cluster),
		ask("networks", c.Networks), ask("heartbeats", c.Heartbeats), ask("volumes", c.Volumes),
		ask("targets", c.Targets), ask("sessions", c.Sessions), ask("hosts", c.Hosts), ask("jobs", c.Jobs),
		ask("schedules", c.Schedules), ask("replicas", c.Replicas), ask("update", c.ClusterUpdate),
		ask("destinations", c.BackupDestinations),
		func(ctx context.Context) File { return events(ctx, c) },
	}
	files := make([]File, len(queries))
	var all sync.WaitGroup
	for i, q := range queries {
		all.Go(func() { files[i] = q(ctx) })
	}
	all.Wait()
	return files
}

func ask[T any](name string, call func(context.Context) (T, error)) daemonQuery {
	return func(ctx context.Context) File {
		value, err := call(ctx)
		if err != nil {
			return Failure(name, err)
		}
		return jsonFile(name, value)
	}
}

func jsonFile(name string, value any) File {
	data, err := json.MarshalIndent(value, "", " ")
	if err != nil {
		return Failure(name, err)
	}
	return File{name + ".json", lastLines(redactJSON(lastLines(data, maxAnswer)), maxAnswer)}
}

func events(ctx context.Context, c *api.Client) File {
	tail := &tailBuffer{limit: maxEvents}
	encoder := json.NewEncoder(tail)
	if err := c.Log(ctx, "", false, func(e api.Event) error { return encoder.Encode(e) }); err != nil {
		return Failure("events", err)
	}
	return File{"events.jsonl", lastLines(redactJSON(tail.lines()), maxEvents)}
}
