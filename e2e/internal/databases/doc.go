// Package databases follows the guide to a cluster-wide default deny on a cluster with Patroni and PostgreSQL, Redis
// Sentinel, etcd, a CronJob and a front end. The recording has no failover, and the suggested policies must survive
// several.
//
// The programs are Debian's, unmodified. Each database has a manifest and a script in testdata. The script starts a
// member as a chart would, and gives the test the same commands for all databases:
//
//	start            runs the member
//	role             prints "leader" on the leader
//	rows             prints the rows that this member has, one on each line
//	check N          fails unless the member is ready for a failover among N members
//	hand-over POD    asks the leader to hand over to that member
//	write ROW        runs in the front end, and succeeds if the row is committed
//
// Members keep their data in an emptyDir, so a restarted container has its data and a new pod has none. The manifests
// have no liveness probes, which fail on a busy machine.
//
// The test runs on three clusters, and stops after another step of the guide on each. A new database also needs an
// entry in newDatabases. The flag -steps 3 follows only the step for workloads, and -cli names another kith.
package databases
