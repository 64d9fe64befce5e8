# Each member runs Redis and a Sentinel.
sentinel() { redis-cli -p 26379 sentinel "$@"; }
leader_from() { timeout 10 redis-cli -h "$1" -p 26379 sentinel get-master-addr-by-name shop | grep -x '[0-9]*\.[0-9.]*'; }
# count LIST FLAGS counts the entries of one of Sentinel's lists that have exactly these flags.
count() { sentinel "$1" shop | sed -n '/^flags$/{n;p}' | grep -cx "$2"; }
role_of() { timeout 10 redis-cli -h "$1" role | head -n 1; }

find_leader() {
	if test "$CLUSTER_STATE" = existing; then
		leader=$(leader_from redis) && test "$(role_of "$leader")" = master
	elif test "$POD" = redis-0; then
		leader=$POD_IP
	else
		leader=$(leader_from redis-0.redis-members)
	fi
}

case $1 in
start)
	until find_leader; do sleep 1; done
	printf '%s\n' 'protected-mode no' 'dir /data' 'appendonly yes' 'repl-diskless-sync-delay 0' >/data/redis.conf
	test "$leader" = "$POD_IP" || echo "replicaof $leader 6379" >>/data/redis.conf
	# With a fixed ID, the other Sentinels replace this one's former IP, and do not count it as a voter.
	cat >/data/sentinel.conf <<-END
		sentinel myid $(echo "$POD" | sha1sum | head -c 40)
		sentinel monitor shop $leader 6379 2
		sentinel down-after-milliseconds shop 10000
		sentinel failover-timeout shop 15000
	END
	redis-sentinel /data/sentinel.conf &
	exec redis-server /data/redis.conf
	;;
# Sentinels learn of replicas from the leader every ten seconds. If a drain evicts the leader before that, a new replica
# follows it forever.
ready) test "$(role_of 127.0.0.1)" = master || { redis-cli role | grep -x connected && sentinel replicas shop | grep -xF "$POD_IP"; } ;;
role) role_of 127.0.0.1 | sed s/master/leader/ ;;
rows) redis-cli smembers orders ;;
check)
	test "$(role_of "$(leader_from 127.0.0.1)")" = master
	test "$(count master master)" = 1
	test "$(count replicas slave)" = $(($2 - 1))
	test "$(count sentinels sentinel)" = $(($2 - 1))
	;;
hand-over) sentinel failover shop | grep -x OK ;; # Sentinel chooses the successor
write) printf 'sadd orders %s\nwait 1 5000\n' "$2" | redis-cli -h "$(leader_from "$REDIS_HOST")" | tr '\n' ' ' | grep -x '1 [1-9] ' ;;
# These commands run on a replica. With a wrong password, it cannot connect to a leader again.
disconnect) redis-cli config set masterauth wrong && redis-cli client kill type master ;;
reconnect) redis-cli config set masterauth '' ;;
esac
