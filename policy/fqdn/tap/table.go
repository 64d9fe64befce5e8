package tap

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/fqdn/dns"
)

const (
	tableName = "kith_dns"
	// tableFlagOwner is NFT_TABLE_F_OWNER: the kernel deletes the table when the netlink socket that created it is
	// closed.
	tableFlagOwner = 2
	// heartbeatTimeout is how long the kernel keeps capturing responses after the tap last renewed its heartbeat (see
	// setHeartbeat). If the tap stalls, responses then flow without inspection.
	heartbeatTimeout = 3 * time.Second
	// heartbeatInterval is how often the tap renews the heartbeat.
	heartbeatInterval = time.Second
)

// Set names. The IP sets exist for each family, with the suffix 4 or 6.
const (
	setPods      = "pods"      // IPs of the monitored pods
	setServers   = "servers"   // IPs of the trusted DNS servers
	setUndelayed = "undelayed" // IPs of the monitored pods whose responses are never held
	// contains the protocol numbers of TCP and UDP if every server is trusted, and is otherwise empty
	setAnyServer = "any"
	// contains the protocol numbers of TCP and UDP, with a timeout that the tap keeps renewing; nothing is captured
	// once they expire
	setHeartbeat   = "hearing"
	setPodRates    = "paced"      // rate limiter state for each pod interface
	setMissedRates = "noted"      // like setPodRates, for the notifications about uninspected responses
	mapNamespaces  = "namespaces" // IP of a monitored pod : jump to the chain with its namespace's rate limit
	// lifetime of an idle element of setPodRates; long enough for the rate limiter's burst to refill
	podRateTimeout = time.Minute
)

// captureTable manages the nftables table inet kith_dns, which diverts or copies DNS responses to the tap before they
// reach a pod.
type captureTable struct {
	mu           sync.Mutex
	conn         *netlink.Conn
	nft          *nftables.Conn
	nftTable     *nftables.Table
	heartbeatTTL time.Duration // heartbeatTimeout, unless a test overrides it
	sets         map[string]*nftables.Set
	installed    setContents
	namespaces   map[netip.Addr]string // the elements of mapNamespaces
}

// setContents holds the keys of the sets that setFilter manages, by set name.
type setContents map[string]map[string]struct{}

func newCaptureTable() (*captureTable, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil, err
	}
	t := &captureTable{conn: conn, heartbeatTTL: heartbeatTimeout, nftTable: &nftables.Table{Name: tableName, Family: nftables.TableFamilyINet}, sets: map[string]*nftables.Set{}}
	if t.nft, err = nftables.New(nftables.AsLasting(), nftables.WithTestDial(t.sendBatch)); err == nil {
		err = t.create()
	}
	if err != nil {
		return nil, fmt.Errorf("create nftables table %s (requires Linux 5.12, CONFIG_NFT_LOG and CONFIG_NFT_LIMIT): %w", tableName, errors.Join(err, conn.Close()))
	}
	return t, nil
}

func (t *captureTable) close() error { return t.conn.Close() }

// sendBatch sends a batch from the nftables library to the kernel. It sets the table's owner flag, which the library
// does not support, and requests a single acknowledgment instead of a reply to every message.
func (t *captureTable) sendBatch(batch []netlink.Message) ([]netlink.Message, error) {
	if len(batch) == 0 {
		return nil, nil
	}
	for i := range batch {
		batch[i].Header.Flags &^= netlink.Echo | netlink.Acknowledge
		if batch[i].Header.Type == unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWTABLE {
			// the table's flags are the last attribute
			binary.BigEndian.PutUint32(batch[i].Data[len(batch[i].Data)-4:], tableFlagOwner)
		}
	}
	batch[len(batch)-2].Header.Flags |= netlink.Acknowledge
	if _, err := t.conn.SendMessages(batch); err != nil {
		return batch[:1], err
	}
	if _, err := t.conn.Receive(); err != nil {
		return batch[:1], err
	}
	return nil, nil
}

func (t *captureTable) create() error {
	t.nft.AddTable(t.nftTable)
	for _, s := range []*nftables.Set{
		{Name: setPods + "4", KeyType: nftables.TypeIPAddr},
		{Name: setPods + "6", KeyType: nftables.TypeIP6Addr},
		{Name: setServers + "4", KeyType: nftables.TypeIPAddr},
		{Name: setServers + "6", KeyType: nftables.TypeIP6Addr},
		{Name: setUndelayed + "4", KeyType: nftables.TypeIPAddr},
		{Name: setUndelayed + "6", KeyType: nftables.TypeIP6Addr},
		{Name: setAnyServer, KeyType: nftables.TypeInetProto},
		{Name: setHeartbeat, KeyType: nftables.TypeInetProto, HasTimeout: true},
		{Name: setPodRates, KeyType: nftables.TypeIFIndex, Dynamic: true, HasTimeout: true, Timeout: podRateTimeout, Size: 1 << 12},
		{Name: setMissedRates, KeyType: nftables.TypeIFIndex, Dynamic: true, HasTimeout: true, Timeout: podRateTimeout, Size: 1 << 12},
		{Name: mapNamespaces + "4", KeyType: nftables.TypeIPAddr, IsMap: true, DataType: nftables.TypeVerdict},
		{Name: mapNamespaces + "6", KeyType: nftables.TypeIP6Addr, IsMap: true, DataType: nftables.TypeVerdict},
	} {
		s.Table = t.nftTable
		t.sets[s.Name] = s
		if err := t.nft.AddSet(s, nil); err != nil {
			return err
		}
	}
	t.addRules()
	return t.nft.Flush()
}

// setFilter updates the pod and server sets and the namespaces' rate limits to match filter.
func (t *captureTable) setFilter(filter dns.CaptureFilter) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	want := desiredContents(filter)
	for name, keys := range want {
		if err := errors.Join(t.applyDifference(name, keys, t.installed[name], t.nft.SetAddElements),
			t.applyDifference(name, t.installed[name], keys, t.nft.SetDeleteElements)); err != nil {
			return err
		}
	}
	if err := t.nft.Flush(); err != nil {
		return err
	}
	t.installed = want
	return t.setNamespaces(filter.Namespaces)
}

// desiredContents returns the set contents that implement a filter.
func desiredContents(filter dns.CaptureFilter) setContents {
	out := setContents{setAnyServer: {}}
	for kind, all := range map[string][]netip.Addr{setPods: filter.Pods, setServers: filter.Servers, setUndelayed: filter.UndelayedIPs} {
		for _, family := range []string{"4", "6"} {
			out[kind+family] = map[string]struct{}{}
		}
		for _, address := range all {
			name := kind + "4"
			if address.Is6() {
				name = kind + "6"
			}
			out[name][string(address.AsSlice())] = struct{}{}
		}
	}
	if filter.AnyServer {
		maps.Copy(out[setAnyServer], map[string]struct{}{string(rune(unix.IPPROTO_TCP)): {}, string(rune(unix.IPPROTO_UDP)): {}})
	}
	return out
}

// applyDifference calls do with the named set and the elements whose keys are in keys but not in exclude.
func (t *captureTable) applyDifference(name string, keys, exclude map[string]struct{}, do func(*nftables.Set, []nftables.SetElement) error) error {
	var elements []nftables.SetElement
	for key := range keys {
		if _, both := exclude[key]; !both {
			elements = append(elements, nftables.SetElement{Key: []byte(key)})
		}
	}
	if len(elements) == 0 {
		return nil
	}
	return do(t.sets[name], elements)
}

// renewHeartbeat lets the kernel capture responses for another heartbeatTTL. It adds the heartbeat elements, deletes
// them and adds them again: on some kernels, adding an existing element does not reset its timeout, and the first add
// ensures that the delete cannot fail.
func (t *captureTable) renewHeartbeat() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	set, elements := t.sets[setHeartbeat], []nftables.SetElement{
		{Key: []byte{unix.IPPROTO_TCP}, Timeout: t.heartbeatTTL}, {Key: []byte{unix.IPPROTO_UDP}, Timeout: t.heartbeatTTL},
	}
	for _, do := range []func(*nftables.Set, []nftables.SetElement) error{t.nft.SetAddElements, t.nft.SetDeleteElements, t.nft.SetAddElements} {
		if err := do(set, elements); err != nil {
			return err
		}
	}
	return t.nft.Flush()
}
