package csi

import (
	"os"
	"testing"
	"time"

	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/gomega"
	"google.golang.org/grpc"
)

func TestSanityOfController(t *testing.T) {
	if os.Getenv(longEnv) != "" {
		t.Skip("a part of TestNode, since ginkgo runs once in a process")
	}
	s := openSite(t, 10*time.Minute)
	s.folders = []string{"kubernetes"}
	s.serve("")
	config := sanity.NewTestConfig()
	config.Address, config.TargetPath, config.StagingPath = s.endpoint(), s.lab.Path("target"), s.lab.Path("staging")
	s.runSanity(config, []string{"mount"}, "Node Service")
}

// runSanity runs csi-sanity for each access type.
func (s *testSite) runSanity(config sanity.TestConfig, accessTypes []string, skip ...string) {
	config.ControllerAddress, config.TestVolumeSize, config.TestVolumeExpandSize = s.endpoint(), 32*mib, 64*mib
	for _, accessType := range accessTypes {
		own := config
		own.TestVolumeAccessType = accessType
		ginkgo.Describe(accessType, func() { s.t.Cleanup(sanity.GinkgoTest(&own).Finalize) })
	}
	suite, reporter := ginkgo.GinkgoConfiguration()
	suite.SkipStrings, suite.FailFast, reporter.NoColor = skip, true, true
	gomega.RegisterFailHandler(ginkgo.Fail)
	ginkgo.RunSpecs(s.t, "csi-sanity", suite, reporter)
	s.checkEmpty()
}

func (m *testMachine) testSanity() {
	config := sanity.NewTestConfig()
	config.Address, config.TargetPath, config.StagingPath = m.address, kubeletDir+"/pod", kubeletDir+"/staging"
	config.DialOptions = append(config.DialOptions, grpc.WithNoProxy())
	m.sh("mkdir pod staging")
	config.CreateTargetDir = func(path string) (string, error) { return path, nil }
	config.RemoveTargetPath = func(string) error { return nil }
	config.CreateStagingDir, config.RemoveStagingPath = config.CreateTargetDir, config.RemoveTargetPath
	config.CheckPath = func(path string) (sanity.PathKind, error) {
		return sanity.IsPathKind(m.sh("test -e %s && echo other || echo not_found", path))
	}
	m.runSanity(config, []string{"mount", "block"})
}
