package driver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path"
	"strings"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
)

// DefaultName is the driver's name in Kubernetes.
const DefaultName = "csi.lunar"

const (
	maxCalls        = 256 // in progress at once
	controllerLimit = 2 * time.Minute
	createLimit     = 30 * time.Minute // allows for the clone of a large image in many pieces
	nodeLimit       = time.Hour        // allows for a file system check
)

// Server serves a Controller, a Node or both.
type Server struct {
	Name       string
	Controller *Controller
	Node       *Node
	Log        *slog.Logger
}

// Serve answers on a unix socket until ctx ends, and then waits for the calls in progress.
func (s *Server) Serve(ctx context.Context, endpoint string) error {
	socket := strings.TrimPrefix(endpoint, "unix://")
	if info, err := os.Lstat(socket); err == nil && info.Mode().Type() == fs.ModeSocket {
		_ = os.Remove(socket) // a killed driver left it; Listen reports a failure
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return fmt.Errorf("endpoint: %w", err)
	}
	server := grpc.NewServer(grpc.UnaryInterceptor(s.interceptor()))
	group, ctx := errgroup.WithContext(ctx)
	csi.RegisterIdentityServer(server, identityService{name: s.Name})
	if s.Controller != nil {
		csi.RegisterControllerServer(server, s.Controller)
	}
	if s.Node != nil {
		csi.RegisterNodeServer(server, s.Node)
		group.Go(func() error { s.Node.tendPaths(ctx); return nil })
	}
	group.Go(func() error { return server.Serve(listener) })
	s.Log.Info("serving", "driver", s.Name, "socket", socket, "version", api.BuildVersion().Version)
	<-ctx.Done()
	server.GracefulStop()
	if err := group.Wait(); !errors.Is(err, grpc.ErrServerStopped) {
		return err
	}
	return nil
}

// interceptor bounds calls, and converts and logs their errors. A call goes on when its caller
// gives up, and keeps its volume locked, so that a later call cannot overtake it.
func (s *Server) interceptor() grpc.UnaryServerInterceptor {
	slots := make(chan struct{}, maxCalls)
	return func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		limit := controllerLimit
		switch info.Server.(type) {
		case identityService:
			return handler(ctx, request)
		case *Node:
			limit = nodeLimit
		}
		if r, ok := request.(*csi.CreateVolumeRequest); ok && r.GetVolumeContentSource() != nil {
			limit = createLimit
		}
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		default:
			return nil, status.Errorf(codes.Unavailable, "%d calls are in progress", maxCalls)
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
		defer cancel()
		response, err := handler(ctx, request)
		if err != nil {
			log := s.Log
			if r, ok := request.(interface{ GetVolumeId() string }); ok {
				log = log.With("volume", r.GetVolumeId())
			}
			log.Warn("a call failed", "call", path.Base(info.FullMethod), "error", err)
		}
		return response, toStatus(err)
	}
}

type identityService struct {
	csi.UnimplementedIdentityServer
	name string
}

func (s identityService) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: s.name, VendorVersion: api.BuildVersion().Version}, nil
}

func (identityService) GetPluginCapabilities(context.Context, *csi.GetPluginCapabilitiesRequest) (
	*csi.GetPluginCapabilitiesResponse, error,
) {
	service := &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_CONTROLLER_SERVICE}
	expansion := &csi.PluginCapability_VolumeExpansion{Type: csi.PluginCapability_VolumeExpansion_ONLINE}
	return &csi.GetPluginCapabilitiesResponse{Capabilities: []*csi.PluginCapability{
		{Type: &csi.PluginCapability_Service_{Service: service}},
		{Type: &csi.PluginCapability_VolumeExpansion_{VolumeExpansion: expansion}},
	}}, nil
}

// Probe does not ask the cluster: restarting the driver would not bring it back.
func (identityService) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{}, nil
}
