// Package migrate tests live migration from flannel. It measures outages, so other load on the machine can fail it.
package migrate
