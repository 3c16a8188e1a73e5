// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/command_line.hpp"

#include <fmt/format.h>

#include <CLI/CLI.hpp>
#include <algorithm>
#include <cctype>
#include <charconv>
#include <cstdio>
#include <exception>
#include <functional>
#include <sstream>
#include <string>
#include <string_view>
#include <system_error>
#include <vector>

#include "base/decimal.hpp"
#include "base/log.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

constexpr const char* exit_codes =
    "Exit status: 0 success; 1 states differ; 2 usage error; 3 corrupt data; 4 incompatible build or cluster;\n5 "
    "incomplete comparison or operation; 7 system error.";

/// Runs the selected subcommand. Set by that subcommand's callback.
using Action = std::function<ExitCode()>;

/// Accepts only decimal integers in range. CLI11 alone maps -1 and overflow to the maximum, and reads 010 as octal.
CLI::Validator integer_in_range(std::uint64_t lowest, std::uint64_t highest = UINT64_MAX) {
  return {[=](const std::string& text) {
            const auto number = parse_decimal<std::uint64_t>(text);
            if (number && *number >= lowest && *number <= highest) return std::string();
            return fmt::format("must be an integer of at least {}{}, not '{}'", lowest,
                               highest == UINT64_MAX ? std::string() : fmt::format(" and at most {}", highest), text);
          },
          "", "whole"};
}

/// Validates a rate per second. CLI::Range would accept NaN.
CLI::Validator rate() {
  return {[](const std::string& text) {
            double number = 0;
            const char* const end = text.data() + text.size();
            const auto [rest, error] = std::from_chars(text.data(), end, number);
            if (error == std::errc{} && rest == end && number >= 0 && number <= 1e9) return std::string();
            return fmt::format("must be a number from 0 to 1e9, not '{}'", text);
          },
          "", "rate"};
}

/// Flags override the configuration file, regardless of argument order.
struct ServeFlags {
  std::string config_file;
  bool dump_config = false;
  ServeOptions options;
  struct Override {
    std::string flag;
    std::string value;
  };
  std::map<std::string, Override> overrides;  ///< Flag values by TOML key.
};

/// Validates the configuration as `serve` does, except that the data directory is optional, and prints it.
ExitCode print_config(const NodeConfig& config) {
  NodeConfig checked = config;
  if (checked.data.empty()) checked.data = ".";
  if (const auto valid = validate(checked); !valid) return report(valid.error());
  const std::string text = dump_config(config);
  if (!parse_config(text, "as TOML", checked) || checked.data != config.data)
    return report({ErrorCode::usage, "cannot print the configuration as TOML: the data directory path is not UTF-8"});
  fmt::print("{}", text);
  return ExitCode::equal;
}

void add_serve(CLI::App& app, const Application& application, const Program& program, Action& action) {
  auto* command = app.add_subcommand("serve", "Run a node until SIGTERM or SIGINT");
  auto flags = std::make_shared<ServeFlags>();
  flags->options.program = program;
  command->add_option("--config", flags->config_file, "TOML configuration file; flags override it");
  command->add_flag("--dump-config", flags->dump_config, "Print the effective configuration and exit");
  command->add_option("--ready-file", flags->options.ready_file,
                      "Write the node's addresses to this file once it is serving");
  const auto flag = [&](const char* name, const char* key, const char* meaning) {
    command->add_option_function<std::string>(
        name, [flags, name, key](const std::string& value) { flags->overrides[key] = {name, value}; }, meaning);
  };
  flag("--data", "node.data", "Data directory; created if missing");
  flag("--listen", "node.listen",
       "HOST:PORT for the native protocol (default 127.0.0.1:7070; port 0 picks a free port)");
  flag("--resp", "node.resp", "HOST:PORT for the Redis protocol (RESP2)");
  flag("--admin", "node.admin", "Loopback HOST:PORT for the admin HTTP server (default 127.0.0.1:0)");
  flag("--durability", "node.durability", "Journal durability required before replying: fsync, write or none");
  flag("--io", "node.io", "I/O backend: auto, uring or epoll");
  flag("--executors", "threads.executors", "Number of executors, which run actors; 0 uses all remaining cores");
  flag("--perimeters", "threads.perimeters", "Number of client I/O threads");
  flag("--threads", "threads.layout", "Thread layout: auto, one or dedicated");
  flag("--spin-us", "threads.spin_us", "Microseconds an idle thread polls before sleeping; -1 chooses automatically");
  command->footer(exit_codes);
  command->callback([flags, &application, &action] {
    action = [flags, &application] {
      NodeConfig& config = flags->options.config;
      if (!flags->config_file.empty())
        if (const auto loaded = load_config(flags->config_file, config); !loaded) return report(loaded.error());
      for (const auto& [key, given] : flags->overrides)
        if (const auto set = set_config(key, given.value, given.flag, config); !set) return report(set.error());
      return flags->dump_config ? print_config(config) : serve_command(application, flags->options);
    };
  });
}

void add_bench(CLI::App& app, const Program& program, Action& action) {
  auto* command = app.add_subcommand("bench", "Send this program's workload to a node and print latency percentiles");
  auto options = std::make_shared<BenchOptions>();
  options->program = program;
  options->load.requests = 1'000'000;
  command->add_option("--connect", options->connect, "Client HOST:PORT of the node or cluster leader")->required();
  command->add_option("--requests", options->load.requests, "Number of requests")->check(integer_in_range(1));
  command
      ->add_option("--rate", options->load.rate, "Requests per second (open loop); 0 sends as fast as replies arrive")
      ->check(rate());
  command->add_option("--connections", options->load.connections, "Number of connections")
      ->check(integer_in_range(1, 10'000));
  command->add_option("--depth", options->load.depth, "Requests in flight per connection")
      ->check(integer_in_range(1, 4096));
  command->add_option("--threads", options->load.threads, "Number of sending threads")->check(integer_in_range(1, 64));
  command->add_option("--warmup", options->load.warmup, "Number of initial requests to exclude from the results")
      ->check(integer_in_range(0));
  command->add_option("--hgrm", options->hgrm_file, "Write the latency distribution to this file");
  command->add_flag("--json", options->json, "Print the result as JSON");
  command->footer(exit_codes);
  command->callback([options, &action] { action = [options] { return bench_command(*options); }; });
}

void add_query(CLI::App& app, const Application& application, Action& action) {
  auto* command = app.add_subcommand("query", "Send a read-only query to an actor and print the reply");
  auto options = std::make_shared<QueryOptions>();
  command->add_option("ACTOR", options->actor, "Actor type and key, such as bank.Branch/3")->required();
  command->add_option("MESSAGE", options->message, "Query type, such as bank.GetBalance")->required();
  command->add_option("FIELDS", options->fields, "Message fields as a JSON object (default: empty)");
  command
      ->add_option("--connect", options->connect, "Client HOST:PORT of the node, or a comma-separated list of members")
      ->required();
  command->add_flag("--stale", options->stale, "Allow a stale read from the first reachable member");
  command->add_option("--timeout-ms", options->timeout_ms, "Time to wait for the reply")
      ->check(integer_in_range(1, 600'000));
  command->add_flag("--json", options->json, "Print the result as JSON");
  command->footer(exit_codes);
  command->callback([options, &application, &action] {
    action = [options, &application] { return query_command(application, *options); };
  });
}

void add_replay(CLI::App& app, const Application& application, Action& action) {
  auto* command = app.add_subcommand("replay", "Replay a journal offline");
  command->require_subcommand(1);
  const auto add = [&](const char* name, const char* meaning, ReplayCommandOptions::Mode mode) {
    auto* sub = command->add_subcommand(name, meaning);
    auto options = std::make_shared<ReplayCommandOptions>();
    options->mode = mode;
    auto layout = std::make_shared<std::string>("dedicated");
    sub->add_option("--data", options->data, "Data directory")->required();
    sub->add_option("--executors", options->executors, "Number of executors; does not affect the result")
        ->check(integer_in_range(1, 64));
    sub->add_option("--threads", *layout, "Use a thread per executor (dedicated) or a single thread (one)")
        ->check(CLI::IsMember({"dedicated", "one"}));
    sub->add_option("--log", options->log_file, "Append cx.log() output to this file");
    sub->add_flag("--json", options->json, "Print the result as JSON");
    if (mode == ReplayCommandOptions::Mode::until)
      sub->add_option("SEQ", options->stop_before_seq, "Stop before the batch that contains this sequence number")
          ->required()
          ->check(integer_in_range(1));
    sub->footer(exit_codes);
    sub->callback([options, layout, &application, &action] {
      options->own_threads = *layout == "dedicated";
      action = [options, &application] { return replay_command(application, *options); };
    });
  };
  add("run", "Replay the journal and print the final hashes", ReplayCommandOptions::Mode::run);
  add("until", "Replay up to a sequence number", ReplayCommandOptions::Mode::until);
  add("verify", "Replay the journal and compare with the recorded hashes", ReplayCommandOptions::Mode::verify);
}

void add_journal_cut(CLI::App& journal, Action& action) {
  auto* command = journal.add_subcommand("cut", "Copy a range of the journal to a new data directory");
  auto options = std::make_shared<JournalCutOptions>();
  command->add_option("DIR", options->from, "Source data directory; not modified")->required();
  command->add_option("RANGE", options->range,
                      "Sequence numbers, rounded to whole batches: A..B (B excluded) or A..end");
  command->add_option("--range", options->range, "Same as RANGE; required for -N..end");
  command->add_option("-o,--out", options->to, "Directory to create")->required();
  command->add_flag("--with-snapshot", options->with_snapshot,
                    "Include the newest snapshot before A and start from it");
  command->add_flag("--json", options->json, "Print the result as JSON");
  command->footer(exit_codes);
  command->callback([options, &action] { action = [options] { return journal_cut_command(*options); }; });
}

void add_journal_repair(CLI::App& journal, Action& action) {
  auto* command = journal.add_subcommand(
      "repair", "Rebuild corrupt journal metadata on a stopped node; originals are kept as *.bad");
  auto options = std::make_shared<JournalRepairOptions>();
  command->add_option("DIR", options->data, "Data directory")->required();
  command->add_flag("--accept-tail", options->accept_tail,
                    "Truncate a corrupt journal tail. This can discard acknowledged writes");
  command->add_flag("--json", options->json, "Print the result as JSON");
  command->footer(exit_codes);
  command->callback([options, &action] { action = [options] { return journal_repair_command(*options); }; });
}

void add_journal(CLI::App& app, Action& action) {
  auto* command = app.add_subcommand("journal", "Inspect, copy or repair a journal");
  command->require_subcommand(1);
  constexpr const char* one = "Print the result as JSON";
  constexpr const char* lines = "Print one JSON object per line";
  const auto add = [&](const char* name, const char* meaning, const char* json,
                       ExitCode (*act)(const JournalOptionsCli&)) {
    auto* sub = command->add_subcommand(name, meaning);
    auto options = std::make_shared<JournalOptionsCli>();
    sub->add_option("DIR", options->data, "Data directory")->required();
    sub->add_flag("--json", options->json, json);
    sub->footer(exit_codes);
    sub->callback([options, act, &action] { action = [options, act] { return act(*options); }; });
    return std::pair{sub, options};
  };
  add("info", "Show segments, batch ranges and the state of the tail", one, journal_info_command);
  add("verify", "Verify checksums, the hash chain, sequence numbers and timestamps", one, journal_verify_command);
  const auto [dump, options] = add("dump", "Print decoded messages", lines, journal_dump_command);
  dump->add_option("RANGE", options->range, "Sequence numbers: N, A..B (B excluded) or A..end");
  dump->add_option("--range", options->range, "Same as RANGE; required for -N..end");
  dump->add_option("--type", options->message_type, "Print only messages whose type name contains this text");
  dump->add_option("--limit", options->limit, "Stop after this many messages")->check(integer_in_range(1));
  const auto [follow, follow_options] =
      add("follow", "Print messages as they are appended, like tail -f", lines, journal_follow_command);
  follow->add_option("--last", follow_options->last, "Start this many messages before the end (default 10)")
      ->check(integer_in_range(0));
  follow->add_option("--type", follow_options->message_type, "Print only messages whose type name contains this text");
  follow->add_option("--limit", follow_options->limit, "Stop after this many messages")->check(integer_in_range(1));
  add_journal_cut(*command, action);
  add_journal_repair(*command, action);
}

void add_hash(CLI::App& app, Action& action) {
  auto* command = app.add_subcommand("hash", "Show or compare state hashes");
  command->require_subcommand(1);
  const auto add = [&](const char* name, const char* meaning, const char* which, const char* at,
                       ExitCode (*act)(const HashCompareOptions&)) {
    auto* sub = command->add_subcommand(name, meaning);
    auto options = std::make_shared<HashCompareOptions>();
    auto* source = sub->add_option("SOURCE", options->sources, which)->required();
    if (act == hash_show_command) source->expected(1);
    sub->add_option("--at", options->at_batch, at)->check(integer_in_range(1));
    sub->add_option("--timeout-ms", options->timeout_ms, "Time to wait for each node")
        ->check(integer_in_range(1, 600'000));
    sub->add_flag("--json", options->json, "Print the result as JSON");
    sub->footer(exit_codes);
    sub->callback([options, act, &action] { action = [options, act] { return act(*options); }; });
  };
  add("compare", "Compare nodes or data directories at their latest common checkpoint",
      "Two or more admin addresses (HOST:PORT) or data directories", "Compare at this batch", hash_compare_command);
  add("show", "Print the latest checkpoint of a node or data directory", "Admin address (HOST:PORT) or data directory",
      "Show the checkpoint at this batch", hash_show_command);
}

struct ClusterChangeFlags {
  ClusterChangeOptions options;
  std::uint32_t node = 0;
  std::string address;
  bool below_three = false;
};

/// Percent-encodes an address for use in a URL.
std::string escaped(const std::string& address) {
  std::string text;
  for (const char each : address) {
    const bool is_plain = std::isalnum(static_cast<unsigned char>(each)) != 0 || each == '.' || each == '-';
    text += is_plain ? std::string(1, each) : fmt::format("%{:02X}", static_cast<unsigned char>(each));
  }
  return text;
}

void add_cluster_changes(CLI::App& cluster, Action& action) {
  const auto add = [&](const char* name, const char* meaning,
                       const std::function<void(CLI::App&, ClusterChangeFlags&)>& arguments,
                       std::string (*path)(const ClusterChangeFlags&)) {
    auto* sub = cluster.add_subcommand(name, meaning);
    auto flags = std::make_shared<ClusterChangeFlags>();
    arguments(*sub, *flags);
    sub->add_option("--admin", flags->options.admins,
                    "Admin addresses (HOST:PORT) of the members, including the leader")
        ->required();
    sub->add_option("--timeout-ms", flags->options.timeout_ms, "Time to wait for the change")
        ->check(integer_in_range(1, 600'000));
    sub->add_flag("--json", flags->options.json, "Print the result as JSON");
    sub->footer(exit_codes);
    sub->callback([flags, path, &action] {
      flags->options.path = path(*flags);
      action = [flags] { return cluster_change_command(flags->options); };
    });
  };
  const auto takes_node = [](CLI::App& sub, ClusterChangeFlags& flags) {
    sub.add_option("NODE", flags.node, "Member ID")->required()->check(integer_in_range(1, 63));
  };
  add(
      "add", "Add a node as a non-voting learner",
      [&](CLI::App& sub, ClusterChangeFlags& flags) {
        takes_node(sub, flags);
        sub.add_option("ADDRESS", flags.address, "Peer address (HOST:PORT) of the new member")->required();
      },
      [](const ClusterChangeFlags& flags) {
        return fmt::format("/cluster/add?node={}&address={}", flags.node, escaped(flags.address));
      });
  add("promote", "Promote a caught-up learner to voter", takes_node,
      [](const ClusterChangeFlags& flags) { return fmt::format("/cluster/promote?node={}", flags.node); });
  add(
      "remove", "Remove a member; a leader transfers leadership first",
      [&](CLI::App& sub, ClusterChangeFlags& flags) {
        takes_node(sub, flags);
        sub.add_flag("--force-below-three", flags.below_three,
                     "Allow fewer than three voters. Losing any voter then makes the cluster unavailable");
      },
      [](const ClusterChangeFlags& flags) {
        return fmt::format("/cluster/remove?node={}{}", flags.node, flags.below_three ? "&below_three=yes" : "");
      });
  add(
      "transfer", "Transfer leadership to another voter",
      [](CLI::App& sub, ClusterChangeFlags& flags) {
        sub.add_option("NODE", flags.node, "Member ID (default: the most up-to-date voter)")
            ->check(integer_in_range(1, 63));
      },
      [](const ClusterChangeFlags& flags) {
        return flags.node == 0 ? std::string("/cluster/transfer") : fmt::format("/cluster/transfer?to={}", flags.node);
      });
}

void add_force_reconfigure(CLI::App& cluster, Action& action) {
  auto* sub = cluster.add_subcommand(
      "force-reconfigure",
      "Make a stopped member the sole member after permanent quorum loss. Writes missing from its log are lost");
  auto options = std::make_shared<ForceReconfigureOptions>();
  sub->add_option("--data", options->data, "Data directory of the stopped member")->required();
  sub->add_option("--address", options->address, "New peer address (HOST:PORT), if it has changed");
  sub->add_flag("--accept-tail", options->accept_tail,
                "Truncate a corrupt journal tail. This can discard acknowledged writes");
  sub->add_flag("--json", options->json, "Print the result as JSON");
  sub->footer(exit_codes);
  sub->callback([options, &action] { action = [options] { return force_reconfigure_command(*options); }; });
}

void add_cluster(CLI::App& app, Action& action) {
  auto* command = app.add_subcommand("cluster", "Inspect and manage a cluster");
  command->require_subcommand(1);
  auto* status = command->add_subcommand("status", "Show each member's role, progress and state hash");
  auto status_options = std::make_shared<ClusterStatusOptions>();
  status->add_option("--admin", status_options->admins, "Admin addresses (HOST:PORT) of one or more members")
      ->required();
  status->add_option("--timeout-ms", status_options->timeout_ms, "Time to wait for each member")
      ->check(integer_in_range(1, 600'000));
  status->add_flag("--json", status_options->json, "Print the result as JSON");
  status->footer(exit_codes);
  status->callback(
      [status_options, &action] { action = [status_options] { return cluster_status_command(*status_options); }; });
  add_cluster_changes(*command, action);
  auto* unfence = command->add_subcommand("unfence", "Let a fenced or halted member execute again");
  auto unfence_options = std::make_shared<ClusterUnfenceOptions>();
  unfence->add_option("--data", unfence_options->data, "Data directory of the stopped member")->required();
  unfence->add_flag("--json", unfence_options->json, "Print the result as JSON");
  unfence->footer(exit_codes);
  unfence->callback(
      [unfence_options, &action] { action = [unfence_options] { return cluster_unfence_command(*unfence_options); }; });
  add_force_reconfigure(*command, action);
}

void add_snapshot(CLI::App& app, Action& action) {
  auto* command = app.add_subcommand("snapshot", "Take, list, verify or restore snapshots");
  command->require_subcommand(1);
  const auto add_inspect = [&](const char* name, const char* meaning, ExitCode (*act)(const SnapshotOptions&)) {
    auto* sub = command->add_subcommand(name, meaning);
    auto options = std::make_shared<SnapshotOptions>();
    sub->add_option("PATH", options->at, "Data directory or snapshot file (*.snp)")->required();
    sub->add_flag("--json", options->json, "Print the result as JSON");
    sub->footer(exit_codes);
    sub->callback([options, act, &action] { action = [options, act] { return act(*options); }; });
  };
  add_inspect("list", "List snapshots, newest first, without verifying them", snapshot_list_command);
  add_inspect("verify", "Verify snapshot contents against their state hashes", snapshot_verify_command);

  auto* take = command->add_subcommand("take", "Take a snapshot at a running node's next checkpoint");
  auto taken = std::make_shared<SnapshotTakeOptions>();
  take->add_option("ADMIN", taken->admin, "Admin address (HOST:PORT) of the node")->required();
  take->add_option("--timeout-ms", taken->timeout_ms, "Time to wait for the snapshot")
      ->check(integer_in_range(1, 86'400'000));
  take->add_flag("--json", taken->json, "Print the result as JSON");
  take->footer(exit_codes);
  take->callback([taken, &action] { action = [taken] { return snapshot_take_command(*taken); }; });

  auto* restore = command->add_subcommand("restore", "Create a data directory from a snapshot");
  auto restored = std::make_shared<SnapshotRestoreOptions>();
  restore->add_option("FILE", restored->snapshot, "Snapshot file")->required();
  restore->add_option("--data", restored->data, "Target directory; must be missing or empty")->required();
  restore->add_option("--journal", restored->journal, "Copy later batches from this data directory of a stopped node");
  restore->add_flag("--json", restored->json, "Print the result as JSON");
  restore->footer(exit_codes);
  restore->callback([restored, &action] { action = [restored] { return snapshot_restore_command(*restored); }; });
}

void add_skip(CLI::App& app, Action& action) {
  auto* command = app.add_subcommand("skip", "Permanently skip a message that crashes the program");
  auto options = std::make_shared<SkipOptions>();
  command->add_option("SEQ", options->seq, "Sequence number reported by the halted node")
      ->required()
      ->check(integer_in_range(1));
  command->add_option("--data", options->data, "Data directory of the stopped node")->required();
  command->add_flag("--json", options->json, "Print the result as JSON");
  command->footer(exit_codes);
  command->callback([options, &action] { action = [options] { return skip_command(*options); }; });
}

void add_doctor(CLI::App& app, Action& action) {
  auto* command = app.add_subcommand("doctor", "Check the host configuration and suggest improvements");
  auto options = std::make_shared<DoctorOptions>();
  command->add_option("--data", options->data, "Check the disk of this directory (default: the current directory)");
  command->add_flag("--json", options->json, "Print the result as JSON");
  command->callback([options, &action] { action = [options] { return doctor_command(*options); }; });
}

/// Describes a parse error and points to the valid alternatives.
std::string usage_error(const CLI::App& app, const CLI::ParseError& error, const std::vector<std::string>& arguments) {
  const CLI::App* command = &app;
  std::string path = arguments[0];
  for (std::size_t i = 1;; ++i) {
    const auto all = command->get_subcommands([](const CLI::App*) { return true; });
    if (all.empty()) break;
    const std::string word = i < arguments.size() && !arguments[i].starts_with('-') ? arguments[i] : std::string();
    const auto named = std::ranges::find(all, word, [](const CLI::App* each) { return each->get_name(); });
    if (named == all.end()) {
      std::string available;
      for (const CLI::App* each : all) available += (available.empty() ? "" : ", ") + each->get_name();
      const std::string what = !word.empty()          ? fmt::format("unknown command '{}'", word)
                               : i < arguments.size() ? fmt::format("unexpected option '{}'", arguments[i])
                                                      : "missing command";
      return fmt::format("{}; commands for {}: {}", what, path, available);
    }
    command = *named;
    path += " " + word;
  }
  std::string what = error.what();
  const std::vector<std::string> unexpected = app.remaining(true);
  for (const std::string& argument : arguments) {
    if (std::ranges::find(unexpected, argument) == unexpected.end()) continue;
    what = fmt::format("unexpected argument '{}'", argument);
    break;
  }
  return fmt::format("{}; run `{} --help` for usage", what, path);
}

}  // namespace

ExitCode report(const Error& error) {
  // fmt::print would throw if stderr is unwritable, and the exit code would be lost.
  std::fputs(fmt::format("lockstep: {}\n", error.message).c_str(), stderr);
  return exit_code_of(error.code);
}

namespace {

int parse_and_run(const Application* application, const Program& program, int argc, char** argv) {
  // Custom commands parse their own arguments, including --help. They are registered below only for the help text.
  for (const ProgramCommand& own : program.commands) {
    if (argc > 1 && std::string_view(argv[1]) == own.name) return own.run(argc - 1, argv + 1);
  }
  CLI::App app{application != nullptr ? "A lockstep node and its tools"
                                      : "Administration tools for lockstep nodes and data directories"};
  app.require_subcommand(1);
  app.set_version_flag("--version", "lockstep " LOCKSTEP_VERSION);
  app.footer(exit_codes);
  Action action;
  if (application != nullptr) {
    add_serve(app, *application, program, action);
    add_replay(app, *application, action);
    add_query(app, *application, action);
    if (program.load != nullptr) add_bench(app, program, action);
    for (const ProgramCommand& own : program.commands) app.add_subcommand(own.name, own.description);
  }
  add_journal(app, action);
  add_hash(app, action);
  add_cluster(app, action);
  add_snapshot(app, action);
  add_skip(app, action);
  add_doctor(app, action);
  try {
    app.parse(argc, argv);
  } catch (const CLI::ParseError& error) {
    if (error.get_exit_code() == 0) {  // --help, --version
      std::ostringstream text;
      const int code = app.exit(error, text, text);
      fmt::print("{}", text.str());
      return code;
    }
    return static_cast<int>(report({ErrorCode::usage, usage_error(app, error, {argv, argv + argc})}));
  }
  return static_cast<int>(action());
}

}  // namespace

int run_command_line(const Application* application, const Program& program, int argc, char** argv) {
  hold_standard_descriptors();
  int code = 0;
  try {
    code = parse_and_run(application, program, argc, argv);
  } catch (const std::system_error& error) {
    const bool of_stdout = std::ferror(stdout) != 0;
    const Error fatal{ErrorCode::io, fmt::format("fatal error: {}", error.what())};
    return static_cast<int>(report(of_stdout ? stdout_error(error.code().value()) : fatal));
  } catch (const std::exception& error) {
    return static_cast<int>(report({ErrorCode::io, fmt::format("fatal error: {}", error.what())}));
  }
  const bool already_reported =
      code == static_cast<int>(ExitCode::failed);  // The command has already printed an error.
  if (const auto taken = flush_stdout(); !taken && !already_reported) return static_cast<int>(report(taken.error()));
  return code;
}

}  // namespace lockstep
