// Command lunar-csi is Lunar's driver for Kubernetes. With --servers it runs the controller
// service, with --node the node service. See appliance/docs/reference/kubernetes.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"lunar/appliance/api"
	"lunar/integrations/csi/driver"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "lunar-csi:", err)
		os.Exit(1)
	}
}

func listFlag(to *[]string, name, usage string) {
	flag.Func(name, usage+", separated by commas", func(value string) error {
		*to = append(*to, strings.Fields(strings.ReplaceAll(value, ",", " "))...)
		return nil
	})
}

func run() (err error) {
	server := driver.Server{Log: slog.New(slog.NewTextHandler(os.Stderr, nil))}
	controller, node := driver.ControllerOptions{}, driver.NodeOptions{Log: server.Log}
	version := flag.Bool("version", false, "print the version")
	endpoint := flag.String("endpoint", "unix:///csi/csi.sock", "unix socket to serve")
	flag.StringVar(&server.Name, "name", driver.DefaultName, "the driver's name in Kubernetes")
	listFlag(&controller.Servers, "servers", "controller: https://HOST:PORT of Lunar's nodes")
	listFlag(&controller.Portals, "portals", "controller: HOST:PORT of the iSCSI portals to use instead of those that Lunar reports")
	listFlag(&controller.Relocated, "relocated", "controller: OLD=NEW for each volume or folder that a failover has moved")
	flag.StringVar(&controller.Fingerprint, "fingerprint", "",
		"controller: fingerprint of Lunar's certificate; empty trusts the system's certificate authorities")
	flag.StringVar(&controller.TokenFile, "token-file", "/etc/lunar-csi/token", "controller: file with an operator's token")
	flag.StringVar(&controller.Folder, "folder", "kubernetes", "controller: folder for the images on each Lunar volume")
	flag.StringVar(&node.Name, "node", "", "node: this machine's name in Kubernetes")
	flag.StringVar(&node.StateDir, "state-dir", "/csi/volumes", "node: folder on the machine for records of staged volumes")
	flag.StringVar(&node.HostRoot, "host-root", "/", "node: where the machine's root folder is mounted")
	flag.BoolVar(&node.Multipath, "multipath", true, "node: use all portals, through multipathd")
	flag.StringVar(&node.CHAPKeys, "chap-keys-file", "", "both: file with the keys for CHAP, the newest first")
	flag.Parse()
	controller.CHAPKeys = node.CHAPKeys
	if *version {
		fmt.Println("lunar-csi", api.BuildVersion().Version)
		return nil
	}
	if flag.NArg() > 0 || len(controller.Servers) == 0 && node.Name == "" {
		return errors.New("specify --servers, --node or both, and no positional arguments; --help lists the flags")
	}
	if len(controller.Servers) > 0 {
		if server.Controller, err = driver.NewController(controller); err != nil {
			return err
		}
	}
	if node.Name != "" {
		if server.Node, err = driver.NewNode(node); err != nil {
			return err
		}
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	return server.Serve(ctx, *endpoint)
}
