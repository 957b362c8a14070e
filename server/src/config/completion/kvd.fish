# Completion of kvd for fish.
complete -c kvd -f -n __fish_use_subcommand -a 'completion config help init join man recover restore up version'
complete -c kvd -f -n '__fish_seen_subcommand_from completion' -a 'bash fish zsh'
complete -c kvd -f -n '__fish_seen_subcommand_from config' -a 'check show'
complete -c kvd -n '__fish_seen_subcommand_from init join recover restore up' -l address -x
complete -c kvd -n '__fish_seen_subcommand_from init join up' -l arbiter
complete -c kvd -n '__fish_seen_subcommand_from init up' -l ca-cert -l ca-key -r -F
complete -c kvd -n '__fish_seen_subcommand_from up' -l restore -r -F
complete -c kvd -n '__fish_seen_subcommand_from init join recover restore' -l foreground
complete -c kvd -n '__fish_seen_subcommand_from init join recover restore' -l token-file -r -F
complete -c kvd -n '__fish_seen_subcommand_from join' -l token -x
complete -c kvd -n '__fish_seen_subcommand_from restore' -l time -x
complete -c kvd -n '__fish_seen_subcommand_from recover restore' -l check
complete -c kvd -n '__fish_seen_subcommand_from recover' -l yes
complete -c kvd -n '__fish_seen_subcommand_from recover restore up' -l identity -r -F
complete -c kvd -n '__fish_seen_subcommand_from init up' -l peers -x
for entry in @OPTIONS@
    set -l parts (string split = $entry)
    switch $entry
        case '*='
            complete -c kvd -l $parts[1] -r -F
        case '*=*'
            complete -c kvd -l $parts[1] -x -a (string replace -a , ' ' $parts[2])
        case '*'
            complete -c kvd -l $entry
    end
end
