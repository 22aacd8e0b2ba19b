#!/bin/sh
# Deploys the project in the current directory to the machines of {{name}}, or to those that are named.
#   [DEPLOY_USER=ubuntu] deploy.sh [--no-migrate] [--no-start] [--secrets] [--debug] [--no-static] [--ignored-files] [HOST ...]
# deploy_steps/ carries out each step on a machine. If a step fails, all machines get their previous files back.
set -euf
here=$(dirname "$0") stage=/var/lib/{{name}}-deploy run=$(date +%s).$$ user=${DEPLOY_USER:-root} sudo=''
[ "$user" = root ] || sudo='sudo -n -H'
ssh='ssh -o ConnectTimeout=20 -o ServerAliveInterval=15'
all='{{hosts}}'
hosts='' serving='' idle='' stopped='' new='' prepared='' changed='' flags='' others='' member='' id='' number=0 finished=none migrate=first start=start

die() { echo "deploy.sh: $*" >&2; exit 1; }
count() { echo $#; }
among() { case " $2 " in *" $1 "*) ;; *) return 1 ;; esac; }
as_root() { target=$1; shift; $ssh "$user@$target" "$sudo sh -c '$*'"; }
on() { as_root "$@" </dev/null; }
step() { target=$1; shift; on "$target" "cd $stage/shared && python3 -BEs -m deploy_steps $target $run" "$@"; }
address() { case $1 in *:*) echo "[$1]" ;; *) echo "$1" ;; esac; }
copy() { rsync -e "$ssh" --rsync-path="$sudo rsync" --recursive --links --perms --times --checksum --delete --delete-excluded "$@"; }
# A load balancer needs some seconds to notice that a machine is back. That matters if no third one serves.
settle() { [ "$(count $serving $idle)" = 1 ] || [ "$(count $serving)" -gt 2 ] || sleep 6; }

# Locks a machine until this script ends, or is silent for a minute. Sets $state, $its_number, $its_id and $its_finished.
# A machine without a node has no release that counts, since that may be from another cluster.
lock() {
  mkfifo "$work/$1"
  { while [ -d "$work" ] && kill -0 $$ && echo alive; do sleep 1; done | as_root "$1" "
      install -d -m 0700 $stage && cd $stage && exec 9>deploying || exit
      flock -w 5 9 && flock -w 1800 lock sh -c \"echo $run >owner\" || { echo busy; exit; }
      echo locked \$({ [ -d /var/lib/{{name}}/db.sqlite3.raft ] || systemctl is-active {{name}} >/dev/null; } && cat /etc/{{name}}/release)
      while [ \"\$(timeout 60 head -n 1)\" ]; do :; done"
  } >"$work/$1" 2>"$work/$1.errors" &
  while read -r state its_number its_id its_finished && ! among "$state" 'locked busy'; do :; done <"$work/$1"
}

# The owner's patterns, and then the directory of any site, any virtualenv, and private keys.
excluded() {
  tr '\000' '\001' <"$here/exclude" | LC_ALL=C awk -v file="$here/exclude" '
    function refuse(why) { print file ", line " NR ": " why | "cat >&2"; exit 1 }
    /\001/ { refuse("save the file as UTF-8") }
    { sub(/^\357\273\277/, ""); sub(/^[ \t]+/, ""); sub(/[ \t\r]+$/, ""); sub(/^\.\//, "/") }
    /^[^#;].*[ \t]#/ { refuse("move the comment to a line of its own") }
    /^!/ { refuse("to copy a file anyway, write \"+ /its/path\" at the top") }
    /^["\047]/ { refuse("write the pattern without quotes") }
    { print }'
  {
    find . -name site.json -exec grep -l '"digests"' {} + -o -name pyvenv.cfg -print | sed 's|/[^/]*$||'
    find . -name '*.pem' -type f -exec grep -l 'PRIVATE KEY-----' {} + || :
  } | sed -n 's/[[*?\\]/?/g; s|^\./|/|p'
}

# Adds the new machines to the cluster. Sets $member.
admit() {
  [ -n "$new" ] || return 0
  for wait in '' --wait=10; do  # an election may be under way
    for host in $all; do
      if on "$host" {{name}}-manage raft status $wait --format=json >"$work/status.json" 2>/dev/null; then member=$host; break 2; fi
    done
  done
  [ -n "$member" ] || die "there is no leader to admit$new. Start the other machines, or name none for a new site."
  for host in $new; do
    node="\"$(address "$host"):{{port}}\"" learner=''
    if tr -d ' \n' <"$work/status.json" | grep -qF "$node,\"role\":\"learner\""; then learner=--learner; fi
    on "$member" {{name}}-manage raft add "$node" $learner
  done
}

finish() {
  status=$?
  for host in $changed; do settle; step "$host" undo || :; done
  for host in $all; do
    if among "$host" "$prepared"; then
      step "$host" report || echo "$host: cannot be reached, so its state is unknown"
    else
      echo "$host: was not changed"
    fi
  done
  rm -r "$work"
  [ $status = 0 ] || die "the deploy has failed. Migrations that were applied stay applied."
}

for word; do
  case $word in
    --no-migrate) migrate=never ;;
    --no-start) migrate=never start=install ;;
    --secrets | --debug | --no-static | --ignored-files) flags="$flags $word" ;;
    *) among "$word" "$all" || die "$word is not one of $all"; among "$word" "$hosts" || hosts="$hosts $word" ;;
  esac
done
named=$hosts hosts=${hosts:-$all}
for file in manage.py requirements.txt; do [ -f $file ] || die "there is no $file here: run this in the project"; done
[ -f "$here/exclude" ] || die "$here/exclude is missing: run raft init again"
work=$(mktemp -d)
trap finish EXIT
trap 'exit 1' HUP INT TERM

mkdir "$work/shared"
cp -RL "$here/deploy_steps" "$here/{{name}}.service" "$work/shared"
for secret in environment backups.age.key; do [ ! -e "$here/$secret" ] || cp "$here/$secret" "$work/shared"; done
excluded >"$work/shared/exclude"
git ls-files -z --others --ignored --exclude-standard -- '*.py' >"$work/shared/ignored" 2>/dev/null ||
  [ ! -e .git ] || echo "git does not work here, so files that it ignores are shipped unchecked."
# An older branch has no .gitignore in this directory, and git must ignore the secrets there too.
(cd "$here" && list=$(git rev-parse --git-path info/exclude) && for secret in environment '*.key'; do
  line="/$(git rev-parse --show-prefix | sed 's/[[*\\]/?/g')**/$secret"
  grep -qxF "$line" "$list" || printf '\n%s\n' "$line" >>"$list"
done) 2>/dev/null || :

# Machines that are not named are locked too, if they can be reached, and say which release they have.
for host in $all; do
  lock "$host"
  [ "$state" != busy ] || die "another deploy is at work on $host. Try again when it has ended."
  if ! among "$host" "$hosts"; then
    others="$others $its_id"
  elif [ "$state" != locked ]; then
    die "cannot work as $user on $host: $(cat "$work/$host.errors"). If that machine is down, name the others."
  fi
  [ "${its_number:-0}" -le "$number" ] || number=$its_number finished=$its_finished
done

# Nothing that runs is changed until every machine has the files, and has installed the requirements beside the old ones.
for host in $hosts; do
  echo "$host: copying"
  remote=$user@$(address "$host"):$stage
  copy --exclude-from="$work/shared/exclude" ./ "$remote/project"
  copy "$here/$(echo "$host" | tr : -)/" "$remote/own"
  copy "$work/shared/" "$remote/shared"
  found=$(step "$host" prepare "$number" "$finished" $flags)
  set -- $(echo "$found" | tail -n 1)
  [ "${id:=$1}" = "$1" ] || die "$host would get another release than$prepared. Either files have changed here meanwhile,
or a machine has missed a change of the variables, and needs a checkout that has $here/environment."
  prepared="$prepared $host"
  case $2 in
    serving) serving="$serving $host" ;;
    running) idle="$idle $host" ;;
    new) stopped="$stopped $host" new="$new $host" ;;
    *) stopped="$stopped $host" ;;
  esac
  [ "$migrate/${3:-}" != first/upgrade ] || migrate=last
done

# A deploy to a majority gets a new number, which stops the machines that have missed it. A trial on fewer does not.
same=$hosts different=''
for each in $others; do if [ "$each" = "$id" ]; then same="$same $each"; else different=$each; fi; done
[ -z "$different" ] || same=$hosts
if [ $((2 * $(count $same))) -gt "$(count $all)" ]; then
  number=$((number + 1)) finished=$id
elif [ -n "$different" ]; then
  echo "This is release $id, but other machines keep $different, which has other files or variables."
fi

[ $start = start ] || [ -z "$idle$serving" ] || die "--no-start needs stopped machines, but the service runs on$idle$serving"
[ "$(count $serving)/$(count $idle $others)" != 1/0 ] || echo "Only$serving serves, so the site will pause while its code changes."
# A machine that has always been alone gets "join" now, with which it starts only as one of several members.
[ "$(count $idle $serving)" != 1 ] || admit
for host in $idle $serving; do
  [ -z "$changed" ] || settle
  changed="$host $changed"
  step "$host" update $migrate
  [ $migrate != first ] || migrate=never
done

# The other machines start together. If no machine has data, they found the cluster, which needs all of them.
role=member
if [ "$new" = " $all" ]; then
  role=first
elif [ -z "$member" ]; then
  admit
fi
for host in $stopped; do
  changed="$host $changed"
  step "$host" $start $role
  [ $role = member ] || role=founder
done
[ $start = start ] || stopped=''
for host in $stopped; do
  step "$host" finish $migrate
  [ $migrate != first ] || migrate=never
done

changed='' failed=''
for host in $hosts; do step "$host" commit "$number" "$finished" || failed="$failed $host"; done
[ -z "$failed" ] || die "the release could not be recorded on$failed. Deploy again."

if [ $migrate = last ] && [ -z "$named" ]; then
  step "${all%% *}" migrate
elif [ $migrate = last ]; then
  echo "Nothing was migrated, because other machines may still run another django-raftsqlite. Deploy to all of them."
fi
