package lint

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Address is a host that a configuration value may name. It counts only if it is a Service's name, or if hasHostAndPort
// is set.
type Address struct {
	Location
	Setting string // the variable, the ConfigMap's key, "args" or "command"
	Host    string // empty if the value has a placeholder in its place
	Port    uint16 // 0 if the value has none
	// hasHostAndPort means that a value of one line has the host in a URL, or in a setting for a host with a port.
	hasHostAndPort bool
	// mayBeCredentials is set for scheme://WORD:NUMBER, which some programs read as a user and a password.
	mayBeCredentials bool
	isOneLine        bool
	isHTTP           bool
	isTCP            bool
	isUDP            bool
	isResolver       bool // the address has no port, and its setting or its host suggests a DNS server
	usage            usage
}

// mayUse reports whether the address's scheme admits a protocol.
func (a Address) mayUse(protocol identity.Protocol) bool {
	requiresTCPInstead := a.isTCP && protocol != identity.TCP
	requiresUDPInstead := a.isUDP && protocol != identity.UDP
	return !requiresTCPInstead && !requiresUDPInstead
}

// ports returns the ports that the address may have, the most likely one first.
func (a Address) ports() []policy.Port {
	all := []policy.Port{onePort(identity.TCP, a.Port), onePort(identity.UDP, a.Port)}
	switch {
	case a.Port == dnsPort:
		slices.Reverse(all)
	case a.Port == 0 && a.isUDP:
		return []policy.Port{anyPort(identity.UDP)}
	case a.isResolver:
		return []policy.Port{anyPort(identity.TCP), onePort(identity.UDP, dnsPort)}
	case a.Port == 0:
		return []policy.Port{anyPort(identity.TCP)}
	}
	return filter(all, func(port policy.Port) bool { return a.mayUse(port.Protocol) })
}

func (a Address) String() string {
	if a.Port == 0 {
		return a.Host
	}
	return fmt.Sprintf("%s:%d", a.Host, a.Port)
}

var (
	// userInfo matches the credentials in a URL or a data source name.
	userInfo         = regexp.MustCompile(`(://)\S*@|[^\s=:]*:[^\s/][^\s]*@`)
	addressWord      = regexp.MustCompile(`^(?:([\w+:.-]+):///?)?([a-z0-9][a-z0-9.-]*)(?::(\d+))?([/?].*)?$`)
	comment          = regexp.MustCompile(`(^|\s)(#|//|-- ).*|^\s*;.*`)
	portOrPath       = regexp.MustCompile(`:[\d/]`)
	hostAndPortFlags = regexp.MustCompile(`(--host[= ][\w.-]+) +--port[= ](\d+)`)
	// hostSetting matches the names of settings whose value is a host even without a scheme or a port.
	hostSetting = regexp.MustCompile(`(?i)(` + hostWords + `)s?:?$|^-h$`)
	// placeholder matches the start of a variable or of a template's action, and placeholderInURL one in a URL's host.
	placeholder      = regexp.MustCompile(`\$[({A-Z]|\{\{`)
	placeholderInURL = regexp.MustCompile(`://[\w.:-]*[${<]`)
)

// ParseAddresses returns the addresses in the value of a setting. Their lines count from 0 within the value.
func ParseAddresses(setting, value string) (all []Address) {
	isHostSetting := hostSetting.MatchString(setting)
	if !isHostSetting && !mayHaveAddress(value) {
		return nil
	}
	ofSetting := usageOf(setting)
	if ofSetting == notParsed {
		return nil
	}
	isOneLine := !strings.Contains(strings.TrimSpace(value), "\n")
	listKey := "" // the last line without a dash, if it is a key of a YAML file
	for n, line := range strings.Split(value, "\n") {
		text := strings.TrimSpace(line)
		isItem := strings.HasPrefix(text, "- ")
		if !isItem {
			if listKey = ""; strings.HasSuffix(text, ":") {
				listKey = text
			}
		}
		if !isHostSetting && !mayHaveAddress(line) {
			continue
		}
		ofLine := ofSetting
		if isItem {
			ofLine = max(ofLine, usageOf(listKey))
		}
		for _, a := range parseLine(setting, line, ofLine) {
			a.Setting, a.Line = setting, n
			a.isOneLine, a.hasHostAndPort = isOneLine, a.hasHostAndPort && isOneLine
			if a.Host != "" || isOneLine {
				all = append(all, a)
			}
		}
	}
	return all
}

// parseLine returns the addresses in one line of a value. A word that names a setting applies to the rest of the line.
func parseLine(setting, line string, u usage) (all []Address) {
	original := line
	line = hostAndPortFlags.ReplaceAllString(line, "$1:$2")
	if strings.Contains(line, "@") {
		line = userInfo.ReplaceAllString(line, "$1")
	}
	hasCredentials := strings.Contains(line, "@")
	line = comment.ReplaceAllString(line, "")
	previous := setting
	for word := range strings.FieldsFuncSeq(line, isSeparator) {
		if u == notParsed {
			break
		}
		if a, ok := parseAddress(previous, word); ok {
			a.mayBeCredentials = a.mayBeCredentials && !strings.Contains(original, "@"+a.String())
			a.usage, a.hasHostAndPort = u, a.hasHostAndPort && !hasCredentials
			if isImage := strings.Contains(word, "/") && !strings.Contains(word, "://"); isImage && u == ambiguous {
				a.usage = notDialed
			}
			all = append(all, a)
		} else {
			u = max(u, usageOf(word))
		}
		if word != ":" {
			previous = word
		}
	}
	if len(all) == 0 && u < notDialed && hasPlaceholderForHost(setting, line) {
		return []Address{{usage: u}}
	}
	return all
}

func hasPlaceholderForHost(setting, line string) bool {
	if placeholderInURL.MatchString(line) {
		return true
	}
	return hostSetting.MatchString(setting) && placeholder.MatchString(line)
}

// mayHaveAddress is a quick filter for lines, because ConfigMaps can hold megabytes of dashboards.
func mayHaveAddress(line string) bool {
	line = strings.ToLower(line)
	for word := range strings.SplitSeq(hostWords+"|-h|.svc", "|") {
		if strings.Contains(line, word) {
			return true
		}
	}
	return portOrPath.MatchString(line)
}

func isSeparator(r rune) bool { return strings.ContainsRune(" \t\r\"'`,;=()[]{}<>|\\", r) }

// parseAddress parses one word. previous is the word before it, which may be the name of a setting.
func parseAddress(previous, word string) (Address, bool) {
	parts := addressWord.FindStringSubmatch(word)
	if parts == nil || strings.HasSuffix(parts[2], "-") { // a placeholder follows the dash
		return Address{}, false
	}
	scheme, host, path := parts[1], strings.TrimSuffix(parts[2], "."), parts[4]
	port, err := strconv.ParseUint(parts[3], 10, 16)
	if err != nil {
		port = map[string]uint64{"http": 80, "ws": 80, "https": 443, "wss": 443}[scheme]
	}
	if slices.Contains([]string{"file", "unix", "sqlite", "s3", "gs", "spiffe"}, scheme) {
		return Address{}, false // the name is a path, a bucket or an identity
	}
	isQualified := strings.Contains(host+".", ".svc.")
	isMarkedAsHost := scheme != "" || hostSetting.MatchString(previous)
	isBareName := scheme == "" && port == 0 && !isQualified
	mayBeOtherText := path != "" || !isMarkedAsHost
	if isBareName && mayBeOtherText {
		return Address{}, false
	}
	// The host is cloned so that the rest of the value can be freed.
	a := Address{Host: strings.Clone(host), Port: uint16(port), hasHostAndPort: port != 0 && isMarkedAsHost}
	a.isHTTP, a.isUDP = strings.HasPrefix(scheme, "http"), strings.HasSuffix(strings.TrimRight(scheme, "46"), "udp")
	a.mayBeCredentials = scheme != "" && err == nil && strings.Count(host, ".") < 2
	a.isTCP = a.isHTTP || scheme == "tcp"
	a.isResolver = port == 0 && resolverSetting.MatchString(settingWords(previous+" "+host))
	return a, true
}
