package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"lunar/appliance/test/lab"
)

// startSPDK exports path by SPDK's iscsi_tgt, with one reactor. name is spdkAIO or spdkUring. The preloaded library
// gives it transparent huge pages in place of reserved huge pages.
func (f *targetSet) startSPDK(ctx context.Context, name, path string) (*lab.Export, error) {
	l := f.lab
	if f.spdk == "" {
		return nil, errors.New("which program? Give it with -spdk")
	}
	program, err := filepath.Abs(f.spdk) // it is started in another folder
	if err != nil {
		return nil, err
	}
	port, err := lab.FreePort()
	if err != nil {
		return nil, err
	}
	config, err := json.Marshal(spdkConfig(name, path, port))
	if err != nil {
		return nil, err
	}
	configPath := l.Path(name + ".json")
	if err := os.WriteFile(configPath, config, 0o600); err != nil {
		return nil, err
	}
	// DPDK leaves a folder behind in RUNTIME_DIRECTORY, else in /var/run.
	p, err := l.Start("env", "RUNTIME_DIRECTORY="+l.Dir, f.preload, program,
		"--config", configPath, "--rpc-socket", l.Path(name+".sock"),
		"--cpumask", "0x1", "--disable-cpumask-locks", "--no-pci",
		"--mem-size", "2560", "--no-huge")
	if err != nil {
		return nil, err
	}
	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
	url := fmt.Sprintf("iscsi://%s/%s/0", address, iqn)
	export := &lab.Export{URLs: []string{url}, Target: p}
	// It listens before it has read the rest of its configuration.
	err = awaitReady(p, func() error {
		_, err := lab.Run(ctx, "iscsi-inq", url)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("%w\n%s", err, p.Log())
	}
	return export, nil
}

type jsonObject map[string]any

// spdkConfig returns a configuration, in the format of save_config, with one file as LUN 0 of iqn.
func spdkConfig(name, path string, port int) jsonObject {
	sockets, createDisk := "posix", "bdev_aio_create"
	if name == spdkUring {
		sockets, createDisk = "uring", "bdev_uring_create"
	}
	call := func(method string, params jsonObject) jsonObject {
		return jsonObject{"method": method, "params": params}
	}
	return jsonObject{"subsystems": []jsonObject{
		{"subsystem": "sock", "config": []jsonObject{call("sock_set_default_impl", jsonObject{"impl_name": sockets})}},
		{"subsystem": "bdev", "config": []jsonObject{
			call(createDisk, jsonObject{"name": "disk", "filename": path, "block_size": 512}),
		}},
		{"subsystem": "iscsi", "config": []jsonObject{
			// By default, only four writes above 8 KiB would be under way on a connection.
			call("iscsi_set_options", jsonObject{
				"max_sessions": 16, "max_r2t_per_connection": 32, "first_burst_length": 65536,
			}),
			call("iscsi_create_portal_group", jsonObject{
				"tag": 1, "portals": []jsonObject{{"host": "127.0.0.1", "port": strconv.Itoa(port)}},
			}),
			call("iscsi_create_initiator_group", jsonObject{
				"tag": 1, "initiators": []string{"ANY"}, "netmasks": []string{"127.0.0.0/8"},
			}),
			call("iscsi_create_target_node", jsonObject{
				"name": iqn, "alias_name": "bench", "disable_chap": true, "queue_depth": 64,
				"pg_ig_maps": []jsonObject{{"pg_tag": 1, "ig_tag": 1}},
				"luns":       []jsonObject{{"bdev_name": "disk", "lun_id": 0}},
			}),
		}},
	}}
}

// pause stops a polling target until resume, to free its CPU for the others.
func (t *Target) pause() error { return t.signal(syscall.SIGSTOP) }

func (t *Target) resume() error { return t.signal(syscall.SIGCONT) }

func (t *Target) signal(s syscall.Signal) error {
	if !t.Polls {
		return nil
	}
	if err := syscall.Kill(t.Export.Target.PID(), s); err != nil {
		return fmt.Errorf("%s: %s: %w", t.Name, s, err)
	}
	return nil
}
