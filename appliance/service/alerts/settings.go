package alerts

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/mail"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"lunar/appliance/api"
)

// Bounds of a channel's settings.
const (
	maxSettings   = 32 << 10 // bytes of JSON
	maxRecipients = 32
	maxAddress    = 254
)

var (
	defaultPorts = map[string]string{api.MailStartTLS: "587", api.MailTLS: "465", api.MailPlain: "25"}
	validHost    = regexp.MustCompile(`^[\w.-]{1,253}$`)
	plainAddress = regexp.MustCompile("^[\\w.!#$%&'*+/=?^`{|}~-]+@[\\w.-]+$")
)

// normalize checks a channel's settings and fills in their defaults. Neither the description that
// it returns nor its errors contain a secret.
func normalize(r *api.SetAlertChannel) (destination string, err error) {
	if len(encode(r)) > maxSettings {
		return "", fmt.Errorf("the settings and certificates exceed %d bytes", maxSettings)
	}
	if r.Level = cmp.Or(r.Level, api.HealthWarning); r.Level != api.HealthWarning && r.Level != api.HealthCritical {
		return "", errors.New("the level must be warning or critical")
	}
	if r.CA != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(r.CA)) {
		return "", errors.New(
			"the CA file has no certificate in PEM format; `openssl x509 -inform der` converts a DER certificate")
	}
	switch r.Type {
	case api.AlertMail:
		if err := cmp.Or(normalizeServer(r), normalizeAddresses(r), checkLogin(r)); err != nil {
			return "", err
		}
		return strings.Join(r.To, ", ") + " via " + r.Server, nil
	case api.AlertWebhook, api.AlertSlack, api.AlertTeams:
		return normalizeURL(r)
	}
	return "", errors.New("the type must be mail, webhook, slack or teams")
}

func normalizeURL(r *api.SetAlertChannel) (string, error) {
	if r.Server+r.TLS+r.From+r.User+r.Password != "" || len(r.To) > 0 {
		return "", errors.New("a server, TLS mode, sender, recipient or user applies only to the type mail")
	}
	r.URL = strings.TrimSpace(r.URL)
	u, err := url.Parse(r.URL)
	if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "" {
		return "", errors.New("the URL is not of the form https://HOST/PATH")
	}
	return u.Scheme + "://" + u.Host, nil
}

func normalizeServer(r *api.SetAlertChannel) error {
	host, port, err := net.SplitHostPort(r.Server)
	if err != nil {
		host, port = strings.Trim(r.Server, "[]"), ""
	}
	if r.TLS == "" && port == defaultPorts[api.MailTLS] {
		r.TLS = api.MailTLS
	}
	if r.TLS = cmp.Or(r.TLS, api.MailStartTLS); defaultPorts[r.TLS] == "" {
		return errors.New("the TLS mode must be starttls, tls or none")
	}
	port = cmp.Or(port, defaultPorts[r.TLS])
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil || number == 0 || r.URL != "" || !validHost.MatchString(host) && net.ParseIP(host) == nil {
		return errors.New("specify the mail server as HOST or HOST:PORT")
	}
	r.Server = net.JoinHostPort(host, port)
	return nil
}

// normalizeAddresses reduces the sender and the recipients to bare addresses.
func normalizeAddresses(r *api.SetAlertChannel) error {
	if r.From == "" || len(r.To) == 0 || len(r.To) > maxRecipients {
		return fmt.Errorf("mail needs a sender and 1 to %d recipients", maxRecipients)
	}
	all := append([]string{r.From}, r.To...)
	for i, text := range all {
		a, err := mail.ParseAddress(text)
		if err != nil || len(a.Address) > maxAddress || !plainAddress.MatchString(a.Address) {
			return fmt.Errorf("%.80q is not a mail address in ASCII, such as ops@example.org", text)
		}
		all[i] = a.Address
	}
	r.From, r.To = all[0], all[1:]
	return nil
}

func checkLogin(r *api.SetAlertChannel) error {
	switch {
	case (r.User == "") != (r.Password == ""):
		return errors.New("a user and a password must be specified together")
	case r.User != "" && r.TLS == api.MailPlain:
		return errors.New("a password is sent only with the TLS mode starttls or tls")
	}
	return nil
}

// clientTLS trusts the authorities in ca, or the system's if it is empty.
func clientTLS(ca, host string) *tls.Config {
	c := &tls.Config{ServerName: host, MinVersion: tls.VersionTLS12}
	if ca != "" {
		c.RootCAs = x509.NewCertPool()
		c.RootCAs.AppendCertsFromPEM([]byte(ca))
	}
	return c
}
