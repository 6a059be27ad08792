package alerts

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/webproxy"
)

// maxChatAlerts bounds the alerts that a message for Slack or Teams lists.
const maxChatAlerts = 10

// postWebhook follows no redirect. Its errors quote the start of the response, which may repeat the URL.
func postWebhook(ctx context.Context, c api.SetAlertChannel, m api.AlertMessage) (accepted bool, err error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, c.URL, bytes.NewReader(webhookBody(c.Type, m)))
	if err != nil {
		return false, errors.New("the URL is not valid")
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("User-Agent", "lunard")
	transport := &http.Transport{
		Proxy: webproxy.ForRequest, TLSClientConfig: clientTLS(c.CA, ""), TLSHandshakeTimeout: sendLimit,
		DisableKeepAlives: true, MaxResponseHeaderBytes: maxResponse,
	}
	if c.RemoteOnly {
		keepRemote(transport, r)
	}
	defer transport.CloseIdleConnections()
	client := http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	resp, err := client.Do(r)
	switch {
	case errors.As(err, new(*net.OpError)), errors.As(err, new(*tls.CertificateVerificationError)):
		return false, errors.Unwrap(err) // the outer error has the URL
	case err != nil:
		return false, fmt.Errorf("%s did not return a valid %s response: %w",
			r.URL.Host, strings.ToUpper(r.URL.Scheme), errors.Unwrap(err))
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode < http.StatusOK || resp.StatusCode >= http.StatusMultipleChoices {
		return false, fmt.Errorf("%s answers %d %s%s",
			r.URL.Host, resp.StatusCode, http.StatusText(resp.StatusCode), reasonOf(resp))
	}
	return true, nil
}

// maxReason bounds the bytes that are read of a refusal. It is well above maxText, so that no secret is cut before
// it is hidden.
const maxReason = 16 << 10

var markup = regexp.MustCompile(`(?is)<(script|style).*?</(script|style)>|<[^>]*>`)

// reasonOf returns the words of a refusal to append to its status, or "".
func reasonOf(resp *http.Response) string {
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxReason)) // a part will do
	if strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html") {
		body = markup.ReplaceAll(body, []byte(" "))
	}
	if words := strings.Fields(string(body)); len(words) > 0 {
		return ": " + strings.Join(words, " ")
	}
	return ""
}

type jsonObject = map[string]any

// slackEscaper keeps names from becoming links or mentions.
var slackEscaper = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;")

func webhookBody(channelType string, m api.AlertMessage) []byte {
	switch channelType {
	case api.AlertSlack:
		text := slackEscaper.Replace(strings.Join(paragraphs(m, maxChatAlerts), "\n\n"))
		return encode(jsonObject{"text": text, "mrkdwn": false, "unfurl_links": false})
	case api.AlertTeams:
		return encode(jsonObject{"type": "message", "summary": m.Summary, "attachments": []jsonObject{
			{"contentType": "application/vnd.microsoft.card.adaptive", "content": adaptiveCard(m)},
		}})
	}
	return encode(m)
}

// adaptiveCard uses text runs, which unlike text blocks are not read as Markdown.
func adaptiveCard(m api.AlertMessage) jsonObject {
	var body []jsonObject
	for _, paragraph := range paragraphs(m, maxChatAlerts) {
		spacing, weight := "medium", "bolder"
		for line := range strings.SplitSeq(paragraph, "\n") {
			run := jsonObject{"type": "TextRun", "text": line, "weight": weight}
			body = append(body, jsonObject{"type": "RichTextBlock", "spacing": spacing, "inlines": []jsonObject{run}})
			spacing, weight = "none", "default"
		}
	}
	return jsonObject{"type": "AdaptiveCard", "version": "1.2", "body": body}
}
