package lint

import (
	"strings"
	"testing"
)

func TestSettingsAreClassifiedByWholeWordsAndTheirRole(t *testing.T) {
	for want, names := range map[usage]string{
		dialed: "API_URL PUBLICATION_URL IMAGERY_HOST ORIGINATION_ADDR TOKEN_URL HTML_RENDERER_URL app.yaml",
		ambiguous: "IMAGE_SERVICE_URL IMAGES_URL imageService SECRET_SERVICE_HOST PASSWORD_RESET_URL EXTERNAL_API_URL externalDatabase " +
			"--public-api-addr CALLBACK_SERVICE_URL image-proxy.conf",
		notDialed: "IMAGE SIDECAR_IMAGE IMAGE_REGISTRY_URL PUBLIC_URL --web.external-url PUBLIC_BASE_URL no_proxy AllowedHosts allowedorigins " +
			"OIDCIssuerURL redirectURIs KAFKA_ADVERTISED_LISTENERS --listen-peer-urls NEXT_PUBLIC_API_URL VITE_API_SERVICE_URL",
		notParsed: "PGPASSWORD passWord DB_PASSWORD_2 PASSWORD_DB SECRET_KEY_BASE clientSecret API_KEY HOST_TOKEN pwd: guide.md",
	} {
		for name := range strings.FieldsSeq(names) {
			if got := usageOf(name); got != want {
				t.Errorf("%s: got usage %d, want %d", name, got, want)
			}
		}
	}
}
