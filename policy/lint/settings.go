package lint

import (
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// usage is what the name of a setting says about the addresses in its value. A greater usage is less likely dialed.
type usage uint8

const (
	dialed    usage = iota
	ambiguous       // dialed if it names a Service, as in IMAGE_SERVICE_URL
	notDialed       // compared, displayed or passed on, as in CORS_ORIGIN
	notParsed       // a secret or a document, which is not parsed
)

const hostWords = "host|hostname|addr|address|server|endpoint|broker|url|uri"

// These patterns match the result of settingWords.
var (
	// secretSetting also matches inside a word, as in PGPASSWORD, because a miss could print a secret.
	secretSetting   = regexp.MustCompile(`passw|secret|(token| key|pwd)$`)
	documentSetting = regexp.MustCompile(`\b(md|html?|css)$`)
	// notDialedSetting matches the words that say what else an address is for.
	notDialedSetting = wholeWords(`non? ?proxy|allowed|trusted|(white|allow) ?list(ed)?|cors|origin|issuer|audience|advertised?|redirect(ion)?|callback|` +
		`listen(er|ing)?|description|image (registry|repo|repository)|(public|external) ?(base ?)?(host|hostname|addr|address|endpoint|url|uri)|` +
		`^(href|echo)$|^(vite|react app|(next|nuxt|expo) public)`)
	// ambiguousSetting matches the words that mean notDialed on their own, but may also be part of a server's name.
	ambiguousSetting = wholeWords(`image|public|external`)
	// serviceSetting matches the names that end with a Service, whatever that Service is called.
	serviceSetting = regexp.MustCompile(`\b(service|svc)( base)?( (` + hostWords + `))?$`)
	serverSetting  = regexp.MustCompile(`\b(` + hostWords + `)s?$`)
	// componentSetting matches the names of an application's parts and of configuration files.
	componentSetting = regexp.MustCompile(`\b(api|backend|upstream|database|db|conf|ya?ml|json|toml|ini|properties)$`)
	// linkSetting matches the settings whose URL is usually for browsers, if it has a default port.
	linkSetting = wholeWords(`^url$|base|root|\w*(site|app|ui|domain|link)|(store|cloud)?front(end)?|web|home(page)?|` +
		`logo|docs|portal|cdn|asset|authoriz(e|ation)|log(in|out)|hostname|js$`)
	resolverSetting = wholeWords(`(core)?dns|resolver|nameserver`)
)

// wholeWords returns a pattern for any of the words, also in the plural or joined with a word such as "url".
func wholeWords(words string) *regexp.Regexp {
	return regexp.MustCompile(`\b(` + words + `)(` + hostWords + `|origin)?s?\b`)
}

// settingWords returns the words of a name in lower case, separated by spaces: "api url" for API_URL, apiURL or
// --api-url.
func settingWords(name string) string {
	letters := []rune(name)
	isLower := func(i int) bool { return i >= 0 && i < len(letters) && unicode.IsLower(letters[i]) }
	var words []rune
	for i, r := range letters {
		// Two small letters tell a new word, as in OIDCIssuer, from a plural, as in URLs.
		precedesWord := isLower(i+1) && isLower(i+2)
		isAtBoundary := isLower(i-1) || precedesWord
		if unicode.IsUpper(r) && isAtBoundary {
			words = append(words, ' ')
		}
		if !unicode.IsLetter(r) {
			r = ' '
		}
		words = append(words, unicode.ToLower(r))
	}
	return strings.Join(strings.Fields(string(words)), " ")
}

// usageOf classifies a setting by the words of its name. The last words say what the value is.
func usageOf(setting string) usage {
	words := settingWords(setting)
	endsWith := func(patterns ...*regexp.Regexp) bool {
		return slices.ContainsFunc(patterns, func(p *regexp.Regexp) bool { return p.MatchString(words) })
	}
	// A change of case can split a secret's word, as in passWord.
	isSecret := secretSetting.MatchString(words) || secretSetting.MatchString(strings.ToLower(setting))
	switch {
	case isSecret && !endsWith(serverSetting, serviceSetting), documentSetting.MatchString(words) && strings.Contains(setting, "."):
		return notParsed
	case strings.Contains(strings.ToLower(setting), "server_name"): // a virtual host, or the name in a certificate
		return notDialed
	case notDialedSetting.MatchString(words):
		if namesServiceAfterKeyword(words) {
			return ambiguous
		}
		return notDialed
	case !isSecret && !ambiguousSetting.MatchString(words):
		return dialed
	case endsWith(serverSetting, serviceSetting, componentSetting):
		return ambiguous
	}
	return notDialed
}

// namesServiceAfterKeyword reports whether a word of notDialedSetting is the name of a Service, as in
// CALLBACK_SERVICE_URL.
func namesServiceAfterKeyword(words string) bool {
	word, service := notDialedSetting.FindStringIndex(words), serviceSetting.FindStringIndex(words)
	return service != nil && service[0] == word[1]+1
}

// IsNeverDialed reports whether the addresses in a setting are not dialed.
func IsNeverDialed(setting string) bool { return usageOf(setting) >= notDialed }
