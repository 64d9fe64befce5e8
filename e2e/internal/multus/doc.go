// Package multus tests Kith beside other CNI plugins, and with the calls of other container runtimes. The tests call
// the real macvlan plugin after Kith, as Multus does, and call Kith through CRI-O's library ocicni. Multus and CRI-O
// themselves do not run.
package multus
