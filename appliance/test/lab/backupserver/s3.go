package backupserver

import (
	"cmp"
	"net"
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// StartS3 serves the bucket "backups" by HTTP. LUNAR_MINIO names the program, which `make minio` installs.
func StartS3(t testing.TB, address string) *Server {
	t.Helper()
	s := newServer(t, address, minio())
	s.startMinIO("http://")
	return s
}

// StartS3WithTLS is StartS3 with a self-signed certificate for the address.
func StartS3WithTLS(t testing.TB, address string) *Server {
	t.Helper()
	s := newServer(t, address, minio())
	certificate := filepath.Join(s.folder("certs"), "public.crt")
	_, err := lab.Run(t.Context(), "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256",
		"-nodes", "-subj", "/CN=backupserver", "-addext", "subjectAltName=IP:"+s.host,
		"-keyout", filepath.Join(s.home, "certs", "private.key"), "-out", certificate)
	labtest.Check(t, err)
	pem, err := os.ReadFile(certificate)
	labtest.Check(t, err)
	s.spec.CA = string(pem)
	s.startMinIO("https://")
	return s
}

func minio() string { return cmp.Or(os.Getenv("LUNAR_MINIO"), "minio") }

func (s *Server) startMinIO(scheme string) {
	s.spec.DestinationSettings = api.DestinationSettings{
		Type: api.DestinationS3, Server: scheme, Share: "backups", User: "lunarbackup", CA: s.spec.CA,
	}
	s.spec.Secret = "s3cret/of+the/bucket"
	address := net.JoinHostPort(s.host, s.port)
	s.start(`env -i HOME="$PWD" MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER="$3" MINIO_ROOT_PASSWORD="$4" \
"$(command -v "$1")" server --quiet --address "$2" --certs-dir certs data`,
		minio(), address, s.spec.User, s.spec.Secret)
	eventually.NoError(s.t, "MinIO's start", func() error {
		_, err := lab.Run(s.t.Context(), "curl", "-fsSk", "--noproxy", "*", scheme+address+"/minio/health/cluster")
		return err
	})
}
