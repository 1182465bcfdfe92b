# Does what docs/operations.md leaves to its reader and to a service manager. operations.py turns
# the page's nodeN into the address ${NETWORK}N, and /mnt into the first node's directory.

set -o errtrace
page=$REPOSITORY/docs/operations.md
first=${NETWORK}1

launch() {
  local node=$1
  shift
  if [ -e $node/node.toml ]; then
    set -- --config $node/node.toml
  else
    set -- "$node/disk{1...2}" --advertise $node "$@"
  fi
  env -u FERROZONE_DATA_DIR -u FERROZONE_CONFIG ferrozone server "$@" >> ~/$node.log 2>&1 &
  echo $! > $node.pid
}

ready() {
  until curl --silent --fail --max-time 5 --output /dev/null http://$1:9001/healthz/ready; do
    kill -0 $(cat $1.pid) || return
    sleep 0.2
  done
}

start() {
  for node; do launch $node; done
  for node; do ready $node; done
}

stop() {
  for node; do
    kill $(cat $node.pid)
    wait $(cat $node.pid) || true
  done
}

# Kills a node, and forgets its datanodes when they count as dead.
lose() {
  kill -9 $(cat $1.pid)
  until ferrozone admin datanode list | grep DEAD; do sleep 0.5; done
  ferrozone admin datanode forget $1
}

# Waits until there are three voters in each group, and no problem but the test's single device.
well() {
  until ferrozone status > ~/status && [ $(grep -c ' 3 voters' ~/status) = 2 ] &&
    ! grep -E '^(WARNING|CRITICAL)' ~/status | grep -v 'on one device' > /dev/null; do
    sleep 0.5
  done
}

fill() {
  well
  head -c 3000000 /dev/urandom > cat.jpg
  ferrozone mb s3://photos
  ferrozone cp cat.jpg s3://photos/
}

# Checks that the store has kept its object, and takes new ones.
intact() {
  well
  ferrozone cat s3://photos/cat.jpg | cmp - cat.jpg
  ferrozone cp cat.jpg s3://photos/later.jpg
}

join_three_nodes() {
  export FERROZONE_DATA_DIR=$first/disk1
  start $first
  token=$(ferrozone cluster token | grep -o 'fzjoin[^ ]*' | head -1)
  for node in ${NETWORK}{2,3}; do
    launch $node --join $token
    ready $node
  done
  fill
}

start_cluster_from_files() {
  stop ${NETWORK}{1,2,3}
  python3 "$REPOSITORY/dev/cluster_files.py" init cluster --tls \
    --hosts $first,${NETWORK}2,${NETWORK}3
  cd cluster
  unset FERROZONE_DATA_DIR
  export FERROZONE_CONFIG=$first/node.toml
  start ${NETWORK}{1,2,3}
  fill
}

# Edits the copied node.toml as the page says, with the lines that it shows.
configure_fourth_node() {
  local file=${NETWORK}4/node.toml
  grep -A2 '^join = true' "$page" > joining
  echo '[scm]' >> $file
  sed -i -e "1,/^\[\[meta/s/$first/${NETWORK}4/" -e '/^\[\(om\|scm\)\]/r joining' $file
}

# Repeats the page's `openssl req` for another node, and restarts it.
renew() {
  grep -A2 '^openssl req' "$page" | sed "s/node4/$1/g; s/DNS:/IP:/" | bash
  cp ca/ca.pem $1
  stop $1
  start $1
}
