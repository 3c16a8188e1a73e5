// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/commands.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>
#include <memory>

#include "backup/backup.hpp"
#include "backup/fetch.hpp"
#include "base/text.hpp"
#include "history/boundary_states.hpp"
#include "history/record_export.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/core/record_printer.hpp"
#include "replay/debugger/state_report.hpp"
#include "replay/export/table_writers.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "tools/cli/history_flags.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

struct StateOptions {
  std::string data;
  std::string left;
  std::string right;
  std::string path;
  std::string at;
  HistoryFlags flags;
  Paging paging;
  bool json = false;
  // For `state export` and `state sql`.
  std::string query;
  std::string format = "jsonl";
  TableOutput output;
  bool requests = false;
  std::string events;
  std::string from;
  std::string to;
};

/// A snapshot file, or a History and a position in it.
struct StateLocation {
  std::string file = {};
  std::unique_ptr<History> history = {};
  Position position = {};

  /// Returns a command line to suggest.
  [[nodiscard]] std::string command(const std::string& arguments) const {
    return history ? history->command(arguments) : next_command(arguments, file);
  }
  [[nodiscard]] Result<void> annotate(StateOrigin& origin) const {
    if (!history) return {};
    origin.verification.breaks = LOCKSTEP_TRY(history->breaks_in(HistorySpan::at(origin.position)));
    return {};
  }
  [[nodiscard]] ExitCode report(const StateOrigin& origin) const {
    return history ? report_verification(origin.verification, *history) : ExitCode::success;
  }
};

/// Leaves the position unset.
Result<StateLocation> locate(const StateAccess& access, const StateOptions& options, const std::string& path,
                             const BackupPart& part) {
  if (!access.disk.list(path) && !BackupStore::is_remote(path)) return StateLocation{path};
  return StateLocation{.history = LOCKSTEP_TRY(options.flags.open(path, part, access.application))};
}

/// Returns only if this process can read the state at `position`. A snapshot needs no actor code.
Result<void> continue_where_readable(History& history, const Position& position, const StateOptions& options) {
  const bool has_snapshot = has_snapshot_at(history.directory(), position);
  const bool is_tool = history.application() == nullptr;
  if (has_snapshot && is_tool && !options.flags.names_executables()) return {};

  // Without any executable, the tool's error lists the snapshots.
  const Release& release = history.directory().release_at(position.batch);
  const Result<bool> runs_here = history.runs_here(position);
  const bool lacks_executable = !runs_here && runs_here.error().code == ErrorCode::incomplete;
  if (lacks_executable && (has_snapshot || (is_tool && history.executables().untrusted_name(release).empty())))
    return {};
  return continue_in_executable_at(history, position, EarlierCommand::has_releases);
}

Result<StateLocation> locate_state(const StateAccess& access, const StateOptions& options) {
  StateLocation location = LOCKSTEP_TRY(locate(access, options, options.data, BackupPart::state_at(options.at)));
  if (!location.history) return location;

  const DataDirectory& directory = location.history->directory();
  const bool uses_snapshot = options.at.empty() && access.application == nullptr &&
                             !options.flags.names_executables() && !directory.snapshots().empty();
  location.position = LOCKSTEP_TRY(uses_snapshot ? Result<Position>(directory.snapshots().back())
                                                 : directory.resolve(options.at.empty() ? "end" : options.at));
  if (uses_snapshot && location.position.seq < directory.last().seq)
    fmt::print(stderr, "note: this is the newest snapshot; for the state at seq {}, add --at end\n",
               directory.last().seq);

  LOCKSTEP_TRY(continue_where_readable(*location.history, location.position, options));
  return location;
}

Result<std::unique_ptr<StateSource>> open_located(const StateAccess& access, const StateLocation& location,
                                                  const std::string& at) {
  if (!location.history) return open_state(access, location.file, at);
  return open_state(access, location.history->directory(), location.position);
}

/// Returns the --at option that makes a later command show this same state, even if the journal has grown by then.
std::string same_state(const StateOptions& options, const StateOrigin& origin) {
  if (!options.at.empty() && options.at != "end") return " --at " + shell_word(options.at);
  // After a replay, use the timestamp: a sequence number would omit the timers that fired after the last record.
  return " --at " + (origin.is_replayed ? time_text(origin.position.time_ns) : std::to_string(origin.position.seq));
}

void print_entries(const StatePage& page) {
  std::size_t width = 0;
  for (const StatePage::Entry& entry : page.entries)
    width = std::max(width, std::min<std::size_t>(entry.name.size(), 40));
  const auto size_of = [](const StatePage::Entry& entry) {
    return entry.memory ? bytes_text(entry.memory->bytes) : "";
  };
  std::size_t size_width = 0;
  for (const StatePage::Entry& entry : page.entries) size_width = std::max(size_width, size_of(entry).size());
  for (const StatePage::Entry& entry : page.entries) {
    const std::string size = size_width == 0 ? "" : fmt::format("{:>{}}  ", size_of(entry), size_width);
    fmt::print("  {:<{}}  {}{}\n", entry.name, width, size,
               entry.path.empty() ? entry.value.text : abbreviated(entry.value.text));
  }
}

/// Returns `separator` and the memory of the page's value, or "" if that is unknown.
std::string page_memory_text(const StatePage& page, const char* separator) {
  if (!page.memory) return "";
  const std::string text = separator + bytes_text(page.memory->bytes);
  const std::uint64_t free_bytes = page.memory->free_bytes.value_or(0);
  return free_bytes == 0 ? text : fmt::format("{}, including {} of freed blocks", text, bytes_text(free_bytes));
}

void print_state_page(const StateOptions& options, const StateLocation& location, const StatePage& page) {
  fmt::print("state at {}\n", with_backup_locations(page.origin.text()));
  if (!page.origin.pending_work.empty()) fmt::print("note: {}\n", page.origin.pending_work);
  for (const auto& [type, count] : page.actor_counts) fmt::print("{}: {}\n", type, pluralize(count, "actor"));
  if (page.value && page.total == 0) {
    fmt::print("{} = {}\n", page.path, page.value->text);
  } else if (page.value && (page.value->type.starts_with("struct") || page.value->type == "hosted")) {
    fmt::print("{}{}\n", page.path, page_memory_text(page, ": "));
  } else if (page.value) {
    fmt::print("{}: {}, {}{}\n", page.path, page.value->type, pluralize(page.total, "element"),
               page_memory_text(page, ", "));
  }
  print_entries(page);
  if (!page.memory_note.empty()) fmt::print("note: {}\n", page.memory_note);
  const std::string path = page.path.empty() ? "" : " " + shell_word(page.path);
  if (const std::uint64_t end = page.offset + page.entries.size(); end < page.total) {
    const std::string next = fmt::format("state show{}{} --offset {} --limit {}", path,
                                         same_state(options, page.origin), end, options.paging.limit);
    fmt::print("{} more: {}\n", with_separators(page.total - end), location.command(next));
  } else if (page.value && page.total == 0 && page.origin.is_replayed) {
    fmt::print("next: {}\n", location.command("replay blame" + path));
  }
}

Result<ExitCode> state_show(const StateAccess& access, StateOptions& options, Progress& progress) {
  const StateLocation location = LOCKSTEP_TRY(locate_state(access, options));
  const auto source = LOCKSTEP_TRY(open_located(access, location, options.at));
  StatePage page = LOCKSTEP_TRY(show_state(*source, options.path, options.paging, access.application));
  LOCKSTEP_TRY(location.annotate(page.origin));
  progress.finish();
  if (options.json) {
    fmt::print("{}\n", with_backup_locations(page.json()));
  } else {
    print_state_page(options, location, page);
  }
  return location.report(page.origin);
}

void print_unconfirmed(const StateOptions& options, const StateDiff& diff, const std::string& program) {
  fmt::print("INCOMPLETE: the replays {}, but they are not confirmed to match what the nodes computed\n",
             diff.entries.empty() ? "show no difference" : "differ as listed");
  if ((diff.left.has_diverged() || diff.right.has_diverged()) && options.data.empty() && diff.left.is_replayed &&
      diff.right.is_replayed)
    fmt::print("next: {} replay bisect {} {}\n", shell_word(program), shell_word(options.left),
               shell_word(options.right));
}

void print_state_diff(const StateOptions& options, const StateDiff& diff, const std::string& program) {
  for (const StateOrigin* side : {&diff.left, &diff.right}) {
    fmt::print("{}: {}\n", side == &diff.left ? "A" : "B", with_backup_locations(side->text()));
    if (!side->pending_work.empty()) fmt::print("   {}\n", side->pending_work);
    for (const KnownBreak& known : side->verification.breaks) fmt::print("   {}\n", known.text());
    if (!side->verification.reason.empty()) fmt::print("   not confirmed: {}\n", side->verification.reason);
  }
  for (const StateDiff::Entry& entry : diff.entries)
    fmt::print("  {}: {} -> {}\n", entry.path, entry.left ? entry.left->text : "none",
               entry.right ? entry.right->text : "none");
  if (diff.has_more) fmt::print("for more differences, add --offset {}\n", diff.offset + diff.entries.size());
  if (diff.verdict == StateDiff::Verdict::incomplete) return print_unconfirmed(options, diff, program);
  fmt::print("{}\n", diff.verdict == StateDiff::Verdict::equal ? "equal" : "DIFFERENT");
}

/// The two sides of `state diff`. With --data, only `left` has the History.
struct ComparedStates {
  StateLocation left = {};
  StateLocation right = {};
  StatePair pair = {};
};

Result<ComparedStates> open_positions(const StateAccess& access, const StateOptions& options) {
  if (!options.at.empty())
    return fail(ErrorCode::usage, "--at cannot be used with --data; give the two positions to compare as arguments");
  const bool is_reversed =
      parse_decimal<std::uint64_t>(options.left) > parse_decimal<std::uint64_t>(options.right).value_or(UINT64_MAX);
  const BackupPart part =
      is_reversed ? BackupPart{options.right, options.left} : BackupPart{options.left, options.right};

  ComparedStates states{{.history = LOCKSTEP_TRY(options.flags.open(options.data, part, access.application))}};
  History& history = *states.left.history;
  const Position left = LOCKSTEP_TRY(history.directory().resolve(options.left));
  const Position right = LOCKSTEP_TRY(history.directory().resolve(options.right));
  // Another executable can pass on only the state at the end of a batch.
  const bool prefers_left = right.ends_batch && !has_snapshot_at(history.directory(), left) &&
                            (!left.ends_batch || has_snapshot_at(history.directory(), right));
  LOCKSTEP_TRY(continue_where_readable(history, prefers_left ? left : right, options));

  states.pair.left = LOCKSTEP_TRY(open_state_of_any_release(history, access, left));
  states.pair.right = LOCKSTEP_TRY(open_state_of_any_release(history, access, right));
  return states;
}

/// Of a backup, fetches the last position that the other side has hashed.
Result<StateLocation> locate_replica(const StateAccess& access, const StateOptions& options, const std::string& path,
                                     const std::string& other) {
  std::string at = options.at;
  if (at.empty() && Backup::is_at(path) && !Backup::is_at(other) && access.disk.list(other)) {
    const StateLocation node = LOCKSTEP_TRY(locate(access, options, other, {}));
    at = fmt::format("{}.0.1", node.history->directory().last_hashed_batch());
  }
  return locate(access, options, path, {at, at});
}

/// If one side is a snapshot file, a directory is opened at that snapshot's position.
Result<ComparedStates> open_replicas(const StateAccess& access, const StateOptions& options) {
  const bool is_position =
      parse_decimal<std::uint64_t>(options.left) || parse_timestamp(options.left) || options.left == "start";
  if (is_position && !access.disk.list(options.left))
    return fail(ErrorCode::usage, "comparing two positions needs their data directory; add --data DIR");
  if (std::error_code ignored; std::filesystem::equivalent(options.left, options.right, ignored))
    return fail(
        ErrorCode::usage,
        fmt::format(
            "{} and {} are the same file or directory; name two different ones, or two positions with --data DIR",
            options.left, options.right));

  ComparedStates states;
  auto& [left, right, pair] = states;
  left = LOCKSTEP_TRY(locate_replica(access, options, options.left, options.right));
  right = LOCKSTEP_TRY(locate_replica(access, options, options.right, options.left));
  if (!left.history) pair.left = LOCKSTEP_TRY(open_state(access, left.file, options.at));
  if (!right.history) pair.right = LOCKSTEP_TRY(open_state(access, right.file, options.at));
  if (pair.left && pair.right) return states;

  History& history = left.history ? *left.history : *right.history;
  const bool can_replay = access.application != nullptr || options.flags.names_executables();
  left.position = right.position =
      LOCKSTEP_TRY(left.history && right.history
                       ? common_position(history.directory(), right.history->directory(), options.at, can_replay)
                       : history.directory().after_batch((pair.left ? pair.left : pair.right)->position().batch));
  LOCKSTEP_TRY(continue_where_readable(history, left.position, options));

  if (!pair.left) pair.left = LOCKSTEP_TRY(open_located(access, left, ""));
  if (!pair.right) pair.right = LOCKSTEP_TRY(open_located(access, right, ""));
  LOCKSTEP_TRY(require_replicas(pair, options.left, options.right));
  return states;
}

Result<ExitCode> state_diff(const StateAccess& access, StateOptions& options, Progress& progress) {
  const auto [left, right, pair] =
      LOCKSTEP_TRY(options.data.empty() ? open_replicas(access, options) : open_positions(access, options));
  StateDiff diff = LOCKSTEP_TRY(diff_states(*pair.left, *pair.right, options.path, options.paging));
  LOCKSTEP_TRY(left.annotate(diff.left));
  LOCKSTEP_TRY((options.data.empty() ? right : left).annotate(diff.right));
  progress.finish();

  const History* const history = left.history ? left.history.get() : right.history.get();
  if (options.json) {
    fmt::print("{}\n", with_backup_locations(diff.json()));
  } else {
    print_state_diff(options, diff, history != nullptr ? history->program() : program_invocation_name);
  }
  if (diff.verdict == StateDiff::Verdict::incomplete) return ExitCode::incomplete;
  if (diff.verdict == StateDiff::Verdict::equal && options.data.empty() &&
      (diff.left.is_replayed || diff.right.is_replayed))
    fmt::print(stderr, "note: a replay reads only a part of its snapshot; to check the rest, run `verify --files`\n");
  return diff.verdict == StateDiff::Verdict::equal ? ExitCode::success : ExitCode::different;
}

bool lists_records(const StateOptions& options) {
  return options.requests || !options.events.empty();
}

/// Opens what an export needs. For a state, continues in the executable of its release.
Result<StateLocation> locate_tables(const StateAccess& access, const StateOptions& options) {
  if (options.requests && !options.events.empty()) return fail(ErrorCode::usage, "use either --requests or --events");
  if (lists_records(options) ? !options.at.empty() : !options.from.empty() || !options.to.empty())
    return fail(ErrorCode::usage, "use --at for the state, and --from and --to for --requests or --events");
  if (!lists_records(options)) return locate_state(access, options);

  const BackupPart part = BackupPart::of("", options.from, options.to);
  return StateLocation{.history = LOCKSTEP_TRY(options.flags.open(options.data, part, access.application))};
}

/// Every row is confirmed or marked as unknown, so the output is completed even after a mismatch.
Result<ExitCode> write_records(const StateAccess& access, const StateOptions& options, History& history,
                               Progress& progress, TableSink& sink) {
  if (const std::uint64_t first_seq = history.directory().first().seq; options.from.empty() && first_seq != 0)
    fmt::print(stderr, "note: the history that can be replayed starts at seq {}\n", first_seq + 1);

  const RecordExport wanted{options.from.empty() ? "start" : options.from, options.to.empty() ? "end" : options.to,
                            options.events, access.on_progress};
  const Verification verification = LOCKSTEP_TRY(export_records(history, wanted, sink));
  progress.finish();
  LOCKSTEP_TRY(sink.finish());
  return report_verification(verification, history);
}

Result<ExitCode> write_tables(const StateAccess& access, const StateOptions& options, const StateLocation& location,
                              Progress& progress, TableSink& sink) {
  if (lists_records(options)) return write_records(access, options, *location.history, progress, sink);

  const auto source = LOCKSTEP_TRY(open_located(access, location, options.at));
  progress.finish();
  StateOrigin origin = LOCKSTEP_TRY(export_state(*source, sink));
  LOCKSTEP_TRY(location.annotate(origin));
  fmt::print(stderr, "state at {}\n", with_backup_locations(origin.text()));
  if (!origin.pending_work.empty()) fmt::print(stderr, "note: {}\n", origin.pending_work);

  progress.finish();
  if (!origin.has_diverged()) LOCKSTEP_TRY(sink.finish());
  return location.report(origin);
}

Result<ExitCode> state_export(const StateAccess& access, StateOptions& options, Progress& progress) {
  using enum TableFormat;
  const StateLocation location = LOCKSTEP_TRY(locate_tables(access, options));
  options.output.format = options.format == "csv" ? csv : options.format == "sqlite" ? sqlite : jsonl;
  const auto writer = LOCKSTEP_TRY(make_table_writer(options.output));
  // A progress bar would mix with the rows.
  const bool has_bar = !options.output.path.empty() || ::isatty(STDOUT_FILENO) == 0;
  return write_tables(has_bar ? access : StateAccess{access.disk, access.application}, options, location, progress,
                      *writer);
}

Result<ExitCode> state_sql(const StateAccess& access, StateOptions& options, Progress& progress) {
  const StateLocation location = LOCKSTEP_TRY(locate_tables(access, options));
  const auto writer = LOCKSTEP_TRY(make_table_writer(
      {.format = options.json ? TableFormat::jsonl : TableFormat::csv, .names_tables = false, .is_for_people = true}));
  return write_tables(access, options, location, progress, *make_table_query(options.query, *writer));
}

using StateAction = Result<ExitCode> (*)(const StateAccess&, StateOptions&, Progress&);

ExitCode run_state_action(StateAction action, const Application* application, StateOptions options) {
  install_crash_handler();
  PosixDisk disk;
  Progress progress("replaying", "messages", 0);
  const auto code = action({disk, application, [&](std::uint64_t seq) { progress.update(seq); }}, options, progress);
  progress.finish();
  return code ? *code : report(code.error());
}

}  // namespace

void add_state(cli::Command parent, const Application* application) {
  cli::Command group = parent.add("state", "Show, compare, export or query the state of actors");
  auto options = std::make_shared<StateOptions>();
  cli::Command show = group.add("show", "Show actors and fields with their sizes, timers and open calls",
                                [=] { return run_state_action(state_show, application, *options); });

  cli::Command diff = group.add("diff", "List the values that differ between two positions, replicas or snapshots",
                                [=] { return run_state_action(state_diff, application, *options); });
  diff.text("A", &options->left, "Data directory or snapshot file; with --data, a position").required();
  diff.text("B", &options->right, "The other data directory, snapshot file or position").required();
  diff.text("--data", &options->data, "Data directory or backup in which A and B are positions");
  diff.text("--at", &options->at,
            "Position at which to compare two directories (default: their latest common checkpoint)");
  cli::Command exported = group.add("export", "Write the complete state, or a range of requests or events, as tables",
                                    [=] { return run_state_action(state_export, application, *options); });
  exported.choice("--format", &options->format, "JSON Lines, CSV or an SQLite database", {"jsonl", "csv", "sqlite"})
      .show_default();
  exported.text("-o,--out", &options->output.path, "File to create, or a directory for CSV (default: stdout)");
  exported.list("--table", &options->output.tables, "Write only these tables").comma_separated();

  cli::Command sql = group.add("sql", "Run a read-only SQLite query on the tables of `state export`",
                               [=] { return run_state_action(state_sql, application, *options); });
  sql.text("QUERY", &options->query, "Such as 'select sum(value) from Branch_accounts'").required();

  for (cli::Command command : {show, diff}) {
    command.text("PATH", &options->path,
                 "Actor type, actor or value, such as 'bank.Branch/3.accounts[19]' (default: all actors)");
    command.integer("--offset", &options->paging.offset, "Number of entries to skip");
    command.integer("--limit", &options->paging.limit, "Maximum number of entries", 1).show_default();
  }
  for (cli::Command command : {show, exported, sql}) {
    command.text("--data", &options->data, "Data directory, backup or snapshot file").required();
    command.text("--at", &options->at,
                 application != nullptr ? "Sequence number, timestamp or invocation (default: the end of the journal)"
                                        : "Sequence number, timestamp or invocation (default: the newest snapshot)");
  }
  for (cli::Command command : {exported, sql}) {
    command.flag("--requests", &options->requests, "Use the table of requests and their outcomes instead of the state");
    command.text("--events", &options->events, "Use the table of all events of this stream: TYPE[/KEY].STREAM");
    command.text("--from", &options->from, "First sequence number or timestamp of the requests or events");
    command.text("--to", &options->to, "Last sequence number or timestamp of the requests or events");
  }
  for (cli::Command command : {show, diff, exported, sql}) options->flags.add_to(command);
  for (cli::Command command : {show, diff, sql}) command.json_flag(&options->json);
}

}  // namespace lockstep
