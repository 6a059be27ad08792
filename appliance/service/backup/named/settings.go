package named

import (
	"cmp"
	"crypto/x509"
	"net"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"unicode"

	"lunar/appliance/api"
	"lunar/appliance/internal/localaddr"
	"lunar/appliance/machine/shares"
	"lunar/appliance/service/backup/destination"
)

// maxCA bounds the bytes of a destination's CA certificates.
const maxCA = 16 << 10

var (
	defaultPorts = map[string]string{
		api.DestinationNFS: "2049", api.DestinationSMB: "445", "http": "80", "https": "443",
	}

	validBucket = regexp.MustCompile(`^[A-Za-z0-9][\w.-]*(/[^/]+)*$`)
	validRegion = regexp.MustCompile(`^[\w-]{1,63}$`)

	errLocalAddress = invalid("a destination from the console may not be at a loopback or link-local address; " +
		"root can add it with `lunarctl backup destination add`")
)

func invalid(format string, args ...any) error { return api.Errorf(api.Invalid, format, args...) }

func isPadding(r rune) bool { return unicode.IsSpace(r) || r == '\ufeff' }

// normalize validates a request, and removes what pasting adds to its values.
func normalize(r *api.DestinationSpec) error {
	for _, value := range []*string{&r.Name, &r.Type, &r.Server, &r.Share, &r.User, &r.Region, &r.CA} {
		*value = strings.TrimFunc(*value, isPadding)
	}
	r.Name = strings.TrimPrefix(r.Name, api.DestinationPrefix)
	r.Type = strings.ToLower(r.Type)
	if err := cmp.Or(destination.CheckName(r.Name), shares.CheckText("server", r.Server)); err != nil {
		return err
	}
	if err := checkPassphrase(r.Passphrase); err != nil {
		return err
	}
	switch r.Type {
	case api.DestinationS3:
		return normalizeS3(r)
	case api.DestinationSMB:
		r.Server = strings.Trim(r.Server, `\/`)
		r.Share = strings.Trim(strings.ReplaceAll(r.Share, `\`, "/"), "/")
	case api.DestinationNFS:
	default:
		return invalid("the type of a destination must be nfs, smb or s3")
	}
	if r.Region != "" || r.CA != "" {
		return invalid("only an S3 destination takes a region or a CA certificate")
	}
	at, err := endpointOf(r.DestinationSettings)
	if err != nil {
		return err
	}
	return shareOf(*r, at).Check()
}

func normalizeS3(r *api.DestinationSpec) error {
	r.Secret = strings.TrimFunc(r.Secret, isPadding)
	r.Share = strings.Trim(strings.TrimPrefix(r.Share, "s3://"), "/")
	if !strings.Contains(r.Server, "://") {
		r.Server = "https://" + r.Server
	}
	r.Server = strings.TrimSuffix(r.Server, "/")
	at, err := endpointOf(r.DestinationSettings)
	err = cmp.Or(err, shares.CheckPath("bucket", r.Share), shares.CheckText("access key", r.User),
		shares.CheckText("secret key", r.Secret))
	switch {
	case err != nil:
		return err
	case !validBucket.MatchString(r.Share):
		return invalid("%q is not BUCKET or BUCKET/FOLDER", r.Share)
	case r.Region != "" && !validRegion.MatchString(r.Region):
		return invalid("%.80q is not a valid region name", r.Region)
	case r.CA == "":
		return nil
	case at.scheme != "https":
		return invalid("a CA certificate needs an endpoint with https://")
	case len(r.CA) > maxCA:
		return invalid("the CA certificates must not exceed %d bytes", maxCA)
	case strings.Contains(r.CA, "PRIVATE KEY"):
		return invalid("the CA certificate includes a private key; provide only the certificate")
	case !x509.NewCertPool().AppendCertsFromPEM([]byte(r.CA)):
		return invalid("the CA certificate is not in PEM format")
	}
	return nil
}

// endpoint is the parsed server of a destination.
type endpoint struct{ scheme, host, port string }

func (e endpoint) hostPort() string { return net.JoinHostPort(e.host, e.port) }

// endpointOf does not quote a malformed server, which may be a URL with credentials.
func endpointOf(s api.DestinationSettings) (endpoint, error) {
	text := s.Server
	malformed := invalid("write the server as HOST or HOST:PORT, without the share or export path")
	switch {
	case s.Type == api.DestinationS3:
		malformed = invalid("write the endpoint as https://HOST[:PORT] or http://HOST[:PORT], without bucket or keys")
	case shares.IsHost(text): // also an IPv6 address without brackets
		text = s.Type + "://" + net.JoinHostPort(text, defaultPorts[s.Type])
	default:
		text = s.Type + "://" + text
	}
	u, err := url.Parse(text)
	if err != nil || !strings.EqualFold(text, u.Scheme+"://"+u.Host) {
		return endpoint{}, malformed
	}
	at := endpoint{u.Scheme, u.Hostname(), cmp.Or(u.Port(), defaultPorts[u.Scheme])}
	port, err := strconv.ParseUint(at.port, 10, 16)
	isWeb := at.scheme == "http" || at.scheme == "https"
	switch {
	case err != nil || port == 0 || !shares.IsHost(at.host) || isWeb != (s.Type == api.DestinationS3):
		return endpoint{}, malformed
	case s.RemoteOnly && localaddr.IsHost(at.host):
		return endpoint{}, errLocalAddress
	}
	return at, nil
}

func shareOf(r api.DestinationSpec, at endpoint) shares.Share {
	return shares.Share{Type: r.Type, Host: at.host, Path: r.Share, User: r.User, Password: r.Secret}
}

func addressOf(s api.DestinationSettings) string {
	switch s.Type {
	case api.DestinationNFS:
		return s.Server + ":" + s.Share
	case api.DestinationSMB:
		return "//" + s.Server + "/" + s.Share
	}
	return s.Server + "/" + s.Share
}
