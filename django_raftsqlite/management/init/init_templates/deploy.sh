#!/bin/sh
# Deploys the project in the current directory to the machines of {{name}}, or to those that are named.
#   deploy.sh [--no-migrate] [--no-start] [HOST ...]
# deploy_steps/ carries out each step on the machine, and puts the previous files back if the step fails.
set -euf
here=$(dirname "$0") stage=/var/lib/{{name}}-deploy run=$(date +%s).$$
ssh='ssh -o ConnectTimeout=20 -o ServerAliveInterval=15'
all='{{hosts}}'
hosts='' running='' stopped='' new='' prepared='' migrate=first start=start

die() { echo "deploy.sh: $*" >&2; exit 1; }
on() { target=$1; shift; $ssh "root@$target" "$@" </dev/null; }
step() { target=$1; shift; on "$target" "cd $stage/shared && python3 -BEs -m deploy_steps $run" "$@"; }
address() { case $1 in *:*) echo "[$1]" ;; *) echo "$1" ;; esac; }
copy() { rsync -e "$ssh" --recursive --links --perms --times --checksum --delete --delete-excluded "$@"; }

# The owner's patterns, and then the directory of any site, any virtualenv, and private keys.
excluded() {
  cat "$here/exclude"; echo
  {
    find . -name site.json -exec grep -l '"digests"' {} + -o -name pyvenv.cfg -print | sed 's|/[^/]*$||'
    find . -name '*.pem' -type f -exec grep -l 'PRIVATE KEY-----' {} + || :
  } | sed -n 's/[[*?\\]/?/g; s|^\./|/|p'
}

report() {
  status=$?
  for host in $all; do
    case " $prepared " in
      *" $host "*) step "$host" report || echo "$host: cannot be reached, so its state is unknown" ;;
      *) echo "$host: was not changed" ;;
    esac
  done
  [ $status = 0 ] || die "the deploy has failed. Migrations that were applied stay applied."
}

for word; do
  case $word in
    --no-migrate) migrate=never ;;
    --no-start) migrate=never start=install ;;
    *) case " $all " in *" $word "*) hosts="$hosts $word" ;; *) die "$word is not one of $all" ;; esac ;;
  esac
done
named=$hosts hosts=${hosts:-$all}
for file in manage.py requirements.txt; do [ -f $file ] || die "there is no $file here: run this in the project"; done
[ -f "$here/exclude" ] || die "$here/exclude is missing: run raft init again"
trap report EXIT
trap 'exit 1' HUP INT TERM

# Nothing that runs is changed until every machine has the files, and has installed the requirements beside the old ones.
for host in $hosts; do
  echo "$host: copying"
  remote=root@$(address "$host"):$stage
  on "$host" "install -d -m 0700 $stage && echo $run >$stage/run"
  excluded | copy --exclude-from=- ./ "$remote/project"
  copy "$here/$(echo "$host" | tr : -)/" "$remote/own"
  copy "$here/deploy_steps" "$here/environment" "$here/{{name}}.service" "$remote/shared/"
  found=$(step "$host" prepare)
  prepared="$prepared $host"
  case $found in
    *running*) running="$running $host" ;;
    *new*) stopped="$stopped $host" new="$new $host" ;;
    *) stopped="$stopped $host" ;;
  esac
  case $migrate/$found in first/*upgrade*) migrate=last ;; esac
done

[ $start = start ] || [ -z "$running" ] || die "--no-start needs stopped machines, but the service runs on$running"
for host in $running; do
  step "$host" update $migrate
  [ $migrate != first ] || migrate=never
done

# The other machines start together. If no machine has data, they found the cluster, which needs all of them.
role=member member=''
if [ "$new" = " $all" ]; then
  role=first
elif [ -n "$new" ]; then
  for host in $all; do
    if on "$host" {{name}}-manage raft status >/dev/null 2>&1; then member=$host; break; fi
  done
  [ -n "$member" ] || die "there is no leader to admit$new. Start the other machines, or name none for a new site."
  for host in $new; do on "$member" {{name}}-manage raft add "'$(address "$host"):{{port}}'"; done
fi
for host in $stopped; do
  step "$host" $start $role
  [ $role = member ] || role=founder
done
[ $start = start ] || exit 0
for host in $stopped; do
  step "$host" finish $migrate
  [ $migrate != first ] || migrate=never
done

if [ $migrate = last ] && [ -z "$named" ]; then
  step "${all%% *}" migrate
elif [ $migrate = last ]; then
  echo "Nothing was migrated, because other machines may still run another django-raftsqlite. Deploy to all of them."
fi
