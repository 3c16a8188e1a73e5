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
#include "journal/disk/posix_disk.hpp"
#include "replay/core/record_printer.hpp"
#include "replay/debugger/state_report.hpp"
#include "replay/export/table_writers.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/cli/release_options.hpp"

namespace lockstep {
namespace {

struct StateOptions {
  std::string data;
  std::string left;
  std::string right;
  std::string path;
  std::string at;
  ReleaseOptions installed;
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

void print_state_page(const StateOptions& options, const StatePage& page) {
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
    fmt::print("{} more: {}\n", with_separators(page.total - end),
               next_command(next + releases_argument(options.installed), options.data));
  } else if (page.value && page.total == 0 && page.origin.is_replayed) {
    fmt::print("next: {}\n", next_command("replay blame" + path + releases_argument(options.installed), options.data));
  }
}

Result<ExitCode> state_show(const StateAccess& access, StateOptions& options, Progress& progress) {
  LOCKSTEP_TRY(fetch_with_progress(options.data, BackupPart::state_at(options.at)));
  LOCKSTEP_TRY(exec_release_at(options.installed.releases, options.data, options.at));
  const auto source = LOCKSTEP_TRY(open_state(access, options.data, options.at));
  const StatePage page = LOCKSTEP_TRY(show_state(*source, options.path, options.paging, access.application));
  progress.finish();
  if (options.json) {
    fmt::print("{}\n", with_backup_locations(page.json()));
  } else {
    print_state_page(options, page);
  }
  return report_verification(page.origin.verification, options.data);
}

void print_unconfirmed(const StateOptions& options, const StateDiff& diff) {
  fmt::print("INCOMPLETE: the replays {}, but they are not confirmed to match what the nodes computed\n",
             diff.entries.empty() ? "show no difference" : "differ as listed");
  if ((diff.left.has_diverged() || diff.right.has_diverged()) && options.data.empty() && diff.left.is_replayed &&
      diff.right.is_replayed)
    fmt::print("next: {} replay bisect {} {}\n", shell_word(program_invocation_name), shell_word(options.left),
               shell_word(options.right));
}

void print_state_diff(const StateOptions& options, const StateDiff& diff) {
  for (const StateOrigin* side : {&diff.left, &diff.right}) {
    fmt::print("{}: {}\n", side == &diff.left ? "A" : "B", with_backup_locations(side->text()));
    if (!side->pending_work.empty()) fmt::print("   {}\n", side->pending_work);
    if (!side->verification.reason.empty()) fmt::print("   not confirmed: {}\n", side->verification.reason);
  }
  for (const StateDiff::Entry& entry : diff.entries)
    fmt::print("  {}: {} -> {}\n", entry.path, entry.left ? entry.left->text : "none",
               entry.right ? entry.right->text : "none");
  if (diff.has_more) fmt::print("for more differences, add --offset {}\n", diff.offset + diff.entries.size());
  if (diff.verdict == StateDiff::Verdict::incomplete) return print_unconfirmed(options, diff);
  fmt::print("{}\n", diff.verdict == StateDiff::Verdict::equal ? "equal" : "DIFFERENT");
}

Result<void> fetch_compared_backups(Disk& disk, StateOptions& options) {
  if (!options.data.empty()) {
    const bool is_reversed =
        parse_decimal<std::uint64_t>(options.left) > parse_decimal<std::uint64_t>(options.right).value_or(UINT64_MAX);
    return fetch_with_progress(
        options.data, is_reversed ? BackupPart{options.right, options.left} : BackupPart{options.left, options.right});
  }
  const bool is_position =
      parse_decimal<std::uint64_t>(options.left) || parse_timestamp(options.left) || options.left == "start";
  if (is_position && !disk.list(options.left))
    return fail(ErrorCode::usage, "comparing two positions needs their data directory; add --data DIR");
  for (const auto& [own, other] : {std::pair(&options.left, &options.right), {&options.right, &options.left}}) {
    const auto directory =
        Backup::is_at(*own) && options.at.empty() ? DataDirectory::open(disk, *other) : fail(ErrorCode::usage, "");
    const std::string at = directory ? fmt::format("{}.0.1", directory->last_hashed_batch()) : options.at;
    LOCKSTEP_TRY(fetch_with_progress(*own, {at, at}));
  }
  return {};
}

Result<StatePair> open_compared_states(const StateAccess& access, const StateOptions& options) {
  if (options.data.empty()) {
    if (std::error_code ignored; std::filesystem::equivalent(options.left, options.right, ignored))
      return fail(
          ErrorCode::usage,
          fmt::format(
              "{} and {} are the same file or directory; name two different ones, or two positions with --data DIR",
              options.left, options.right));
    LOCKSTEP_TRY(exec_release_at(options.installed.releases, options.left, options.at));
    return open_replicas(access, options.left, options.right, options.at);
  }
  if (!options.at.empty())
    return fail(ErrorCode::usage, "--at cannot be used with --data; give the two positions to compare as arguments");
  LOCKSTEP_TRY(exec_release_at(options.installed.releases, options.data, options.right));
  StatePair pair;
  pair.left = LOCKSTEP_TRY(open_release_state(access, options.installed.releases, options.data, options.left));
  pair.right = LOCKSTEP_TRY(open_state(access, options.data, options.right));
  return pair;
}

Result<ExitCode> state_diff(const StateAccess& access, StateOptions& options, Progress& progress) {
  LOCKSTEP_TRY(fetch_compared_backups(access.disk, options));
  const StatePair pair = LOCKSTEP_TRY(open_compared_states(access, options));
  const StateDiff diff = LOCKSTEP_TRY(diff_states(*pair.left, *pair.right, options.path, options.paging));
  progress.finish();
  if (options.json) {
    fmt::print("{}\n", with_backup_locations(diff.json()));
  } else {
    print_state_diff(options, diff);
  }
  if (diff.verdict == StateDiff::Verdict::incomplete) return ExitCode::incomplete;
  if (diff.verdict == StateDiff::Verdict::equal && options.data.empty() &&
      (diff.left.is_replayed || diff.right.is_replayed))
    fmt::print(stderr, "note: a replay reads only a part of its snapshot; to check the rest, run `verify --files`\n");
  return diff.verdict == StateDiff::Verdict::equal ? ExitCode::success : ExitCode::different;
}

/// Fetches what an export needs, and switches to the executable of its release.
Result<void> prepare_tables(const StateAccess& access, StateOptions& options) {
  const bool is_history = options.requests || !options.events.empty();
  if (options.requests && !options.events.empty()) return fail(ErrorCode::usage, "use either --requests or --events");
  if (is_history ? !options.at.empty() : !options.from.empty() || !options.to.empty())
    return fail(ErrorCode::usage, "use --at for the state, and --from and --to for --requests or --events");
  if (is_history && access.application == nullptr)
    return fail(ErrorCode::usage,
                "--requests and --events need actor code; run this command with your application's executable");
  LOCKSTEP_TRY(fetch_with_progress(
      options.data, is_history ? BackupPart::of("", options.from, options.to) : BackupPart::state_at(options.at)));
  return exec_release_at(options.installed.releases, options.data, is_history ? options.to : options.at);
}

Result<Verification> export_history(const StateAccess& access, const StateOptions& options, TableSink& sink) {
  const auto whole = LOCKSTEP_TRY(DataDirectory::open(access.disk, options.data));
  const Position after = LOCKSTEP_TRY(whole.resolve_before(options.from.empty() ? "start" : options.from));
  const Position last = LOCKSTEP_TRY(whole.resolve(options.to.empty() ? "end" : options.to));
  if (last.batch < after.batch || last.seq < after.seq)
    return fail(ErrorCode::usage, "--from must not be later than --to");
  const Release& release = whole.release_at(last.batch);
  if (after.batch < release.first_batch())
    return fail(ErrorCode::usage, fmt::format("an export cannot span releases; use --to {} and then --from {}",
                                              release.start->position.seq - 1, release.start->position.seq + 1));
  const auto directory = LOCKSTEP_TRY(whole.only(release));
  if (after.batch < directory.first().batch) LOCKSTEP_TRY(directory.after_batch(after.batch));
  if (options.from.empty() && after.seq != 0)
    fmt::print(stderr, "note: the history that can be replayed starts at seq {}\n", after.seq + 1);
  const HistoryRange range{directory, *access.application, after, last, access.on_progress};
  return options.requests ? export_requests(range, sink) : export_events(range, options.events, sink);
}

Result<ExitCode> write_tables(const StateAccess& access, const StateOptions& options, Progress& progress,
                              TableSink& sink) {
  Verification verification;
  if (options.requests || !options.events.empty()) {
    verification = LOCKSTEP_TRY(export_history(access, options, sink));
  } else {
    const auto source = LOCKSTEP_TRY(open_state(access, options.data, options.at));
    progress.finish();
    const StateOrigin origin = LOCKSTEP_TRY(export_state(*source, sink));
    fmt::print(stderr, "state at {}\n", with_backup_locations(origin.text()));
    if (!origin.pending_work.empty()) fmt::print(stderr, "note: {}\n", origin.pending_work);
    verification = origin.verification;
  }
  progress.finish();
  if (verification.verdict != Verification::Verdict::diverged) LOCKSTEP_TRY(sink.finish());
  return report_verification(verification, options.data);
}

Result<ExitCode> state_export(const StateAccess& access, StateOptions& options, Progress& progress) {
  using enum TableFormat;
  LOCKSTEP_TRY(prepare_tables(access, options));
  options.output.format = options.format == "csv" ? csv : options.format == "sqlite" ? sqlite : jsonl;
  const auto writer = LOCKSTEP_TRY(make_table_writer(options.output));
  // A progress bar would mix with the rows.
  const bool has_bar = !options.output.path.empty() || ::isatty(STDOUT_FILENO) == 0;
  return write_tables(has_bar ? access : StateAccess{access.disk, access.application}, options, progress, *writer);
}

Result<ExitCode> state_sql(const StateAccess& access, StateOptions& options, Progress& progress) {
  LOCKSTEP_TRY(prepare_tables(access, options));
  const auto writer = LOCKSTEP_TRY(make_table_writer(
      {.format = options.json ? TableFormat::jsonl : TableFormat::csv, .names_tables = false, .is_for_people = true}));
  return write_tables(access, options, progress, *make_table_query(options.query, *writer));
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
                                        : "Sequence number of a snapshot (default: the newest)");
  }
  for (cli::Command command : {exported, sql}) {
    command.flag("--requests", &options->requests, "Use the table of requests and their outcomes instead of the state");
    command.text("--events", &options->events, "Use the table of all events of this stream: TYPE[/KEY].STREAM");
    command.text("--from", &options->from, "First sequence number or timestamp of the requests or events");
    command.text("--to", &options->to, "Last sequence number or timestamp of the requests or events");
  }
  for (cli::Command command : {show, diff, exported, sql})
    command.text("--releases", &options->installed.releases,
                 "Directory with an executable NAME-N for each release N in the journal");
  for (cli::Command command : {show, diff, sql}) command.json_flag(&options->json);
}

}  // namespace lockstep
