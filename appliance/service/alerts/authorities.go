package alerts

import "context"

// ChannelAuthorities returns the private certificate authorities of the channels, in PEM, by the channel's name.
func (s *Service) ChannelAuthorities(ctx context.Context) (map[string]string, error) {
	channels, err := s.store.Channels(ctx)
	out := map[string]string{}
	for _, c := range channels {
		// Settings that do not open are reported when a message is sent.
		if settings, err := openSettings(s.deps.DB.Keyring, c); err == nil && settings.CA != "" {
			out[c.Name] = settings.CA
		}
	}
	return out, err
}
