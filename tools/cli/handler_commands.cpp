// SPDX-License-Identifier: Apache-2.0

/// The commands that journal an operator's decision about a handler or an actor: `skip`, `resolve`, `unban`,
/// `dismiss` and `compact`.

#include "tools/cli/commands.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <memory>
#include <nlohmann/json.hpp>
#include <optional>
#include <thread>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "cluster/recovery/start_steps.hpp"
#include "journal/disk/directory_lock.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/repair/skips.hpp"
#include "runtime/crash/crash_record.hpp"
#include "runtime/crash/skip_policy.hpp"
#include "server/admin/admin_client.hpp"
#include "server/admin/http.hpp"
#include "server/admin/unfence_api.hpp"
#include "tools/cli/member_discovery.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

struct SkipOptions {
  std::string invocation;
  std::string data;
  std::vector<std::string> admins;
  bool is_confirmed = false;
  bool json = false;
};

/// Prints the requests whose results a skip may change, and returns them. If they cannot be read, has only `range`.
DoubtedRequests show_break(const SkipOptions& options, const Result<DoubtedRequests>& listed,
                           const HistoryBreak& range) {
  DoubtedRequests doubted = listed.value_or(DoubtedRequests());
  if (range.exists()) {
    // The break may include an earlier one, and the member that has listed the requests may have lagged.
    const bool is_wider = range.equal_seq < doubted.range.equal_seq || range.last_batch > doubted.range.last_batch;
    if (is_wider) doubted.is_complete = false;
    doubted.range = range;
  }

  if (listed)
    fmt::print(options.json ? stderr : stdout, "{}", doubted.text());
  else
    fmt::print(stderr, "warning: cannot list the requests whose results may change: {}\n", listed.error().message);
  std::fflush(stdout);
  return doubted;
}

/// A member of an earlier version reports no "effect" and no "warning".
void print_skip(const SkipOptions& options, const std::string& headline, nlohmann::json details) {
  details["schema"] = "lockstep.skip/2";
  details["invocation"] = options.invocation;
  if (options.json) return print_json_line(details);

  fmt::print("{}\n", headline);
  if (details.contains("effect")) fmt::print("the skip {}\n", details["effect"].get<std::string>());
  if (details.contains("break")) fmt::print("the skip is a break in the history; nobody else tells those clients\n");
  if (details.contains("warning")) fmt::print("warning: {}\n", details["warning"].get<std::string>());
}

Result<void> skip_on_stopped_node(const InvocationId& id, const SkipOptions& options) {
  PosixDisk disk;
  LOCKSTEP_TRY(require_journal(disk, options.data));
  const CrashRecord record = LOCKSTEP_TRY(CrashFile::read_current(disk, options.data, std::nullopt));
  CrashEvidence evidence{.first_unseen = record.first_unseen};
  if (record.crash.halts()) {
    evidence.halted_at = record.crash.invocation.id;
    evidence.proposal = choose_stored_skip(disk, options.data, record.crash);
  }

  nlohmann::json details{{"data", options.data}};
  const auto on_break = [&](const HistoryBreak& range) {
    const auto directory = DataDirectory::open(disk, options.data);
    details["break"] = show_break(
        options, directory ? list_doubted(*directory, range, {}) : std::unexpected(directory.error()), range);
  };
  const Skip skip = LOCKSTEP_TRY(skip_offline(disk, options.data, id, evidence, options.is_confirmed, on_break));

  const bool is_member = LOCKSTEP_TRY(load_hard_state(disk, options.data)).is_member();
  if (is_member) {
    const auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, options.data));
    LOCKSTEP_TRY(CrashFile::order_skip(disk, options.data, skip));
  } else {
    LOCKSTEP_TRY(cluster::enter_pending_epochs(disk, options.data));
  }

  const char* const when =
      is_member ? "a majority of the members runs, unless one of them has executed it or has later requests"
                : "the node starts";
  details.update({{"effect", effect_of(skip)}, {"warning", remaining_risk_of(skip)}});
  print_skip(options, fmt::format("{}: invocation {} will be skipped when {}", options.data, id.text(), when), details);
  return {};
}

/// If the skip needs a confirmation, sets `doubted` to the requests whose results it may change. With --confirm,
/// `listed` keeps the first such list that any member has given.
Result<void> skip_through_member(const AdminAddress& at, const InvocationId& id, const SkipOptions& options,
                                 std::optional<Result<DoubtedRequests>>& doubted, Result<DoubtedRequests>& listed) {
  const int timeout_ms = default_timeout_ms(5000);
  const std::string admin = at.text();
  const std::string path =
      fmt::format("/cluster/skip?invocation={}{}", id.text(), options.is_confirmed ? "&confirm=yes" : "");

  // A member restarts as soon as the skip has committed, possibly before it has replied.
  const auto list = [&] { return unfencer_for({at}).requests_from(0, id.batch); };
  if (options.is_confirmed && !listed) listed = list();

  // The members may first have to elect a leader. Each request waits for more than a second.
  constexpr int max_requests = 10;
  nlohmann::json page;
  for (int requests = 1;; ++requests) {
    page = parse_json(LOCKSTEP_TRY(admin_post(at, path, timeout_ms)));
    if (!page.is_object() || page["schema"] != "lockstep.cluster.skip/1" || !page["message"].is_string())
      return fail(ErrorCode::incomplete, fmt::format("{}: the reply is not valid lockstep.cluster.skip/1 JSON", admin));
    if (page["is_pending"] != true || requests == max_requests) break;
    if (requests == 1) fmt::print(stderr, "waiting for the members to commit the skip\n");
    std::this_thread::sleep_for(std::chrono::milliseconds(200));
  }

  if (page["needs_confirmation"] == true && !doubted) doubted = list();
  if (page["outcome"] != "done")
    return fail(page["outcome"] == "rejected" ? ErrorCode::usage : ErrorCode::incomplete,
                fmt::format("{}: {}", admin, page["message"].get<std::string>()));

  nlohmann::json details{{"admin", admin}};
  for (const char* const key : {"effect", "warning"})
    if (page[key].is_string()) details[key] = page[key];
  if (page["break"].is_object() && options.is_confirmed)
    details["break"] = show_break(options, listed, page["break"].get<HistoryBreak>());
  print_skip(options,
             fmt::format("the cluster will skip invocation {}; its members will resume automatically", id.text()),
             details);
  return {};
}

/// Tries each address in turn, because only a member that has halted at the crashing invocation can propose to skip it.
ExitCode skip_in_cluster(const InvocationId& id, const SkipOptions& options) {
  const auto members = find_members(options.admins);
  if (!members) return report(members.error());

  std::vector<Error> errors;
  std::optional<Result<DoubtedRequests>> doubted;
  Result<DoubtedRequests> listed = fail(ErrorCode::incomplete, "no member was asked");
  for (const AdminAddress& admin : *members) {
    const auto done = skip_through_member(admin, id, options, doubted, listed);
    if (done) return ExitCode::success;
    errors.push_back(done.error());
  }

  if (doubted) show_break(options, *doubted, {});
  ExitCode code = ExitCode::usage;
  for (const Error& error : errors) code = std::max(code, report(error));
  return code;
}

ExitCode skip_command(const SkipOptions& options) {
  const auto id = InvocationId::parse(options.invocation);
  if (!id)
    return report(
        {ErrorCode::usage, fmt::format("invalid invocation '{}'; copy BATCH.SHARD.ORDINAL, such as 812.5.1, from "
                                       "the log of the halted node",
                                       options.invocation)});
  if (!options.data.empty() && !options.admins.empty())
    return report({ErrorCode::usage, "specify either --data for a stopped node, or --admin for running nodes"});
  if (options.data.empty()) return skip_in_cluster(*id, options);
  return conclude(skip_on_stopped_node(*id, options));
}

struct ResolveOptions {
  std::string call;
  std::vector<std::string> admins;
  bool retry = false;
  bool abandon = false;
  bool discard = false;
  bool fail = false;
  bool json = false;
};

/// Tries each address once. Returns nothing if none leads, and then has their answers in `errors`.
Result<std::optional<nlohmann::json>> offer_decision(const std::vector<AdminAddress>& admins, const std::string& verb,
                                                     const std::string& query, int timeout_ms,
                                                     std::vector<std::string>& errors) {
  const std::string path = fmt::format("/cluster/{}?{}", verb, query);
  const std::string schema = fmt::format("lockstep.cluster.{}/1", verb);
  for (const AdminAddress& at : admins) {
    const std::string admin = at.text();
    const auto body = admin_post(at, path, timeout_ms);
    if (!body && body.error().code == ErrorCode::usage) return std::unexpected(body.error());
    nlohmann::json page = parse_json(body.value_or(""));
    if (!page.is_object() || page["schema"] != schema || !page["message"].is_string()) {
      errors.push_back(body ? fmt::format("{}: the reply is not valid {} JSON", admin, schema) : body.error().message);
    } else if (page["outcome"] == "not_leader") {
      errors.push_back(fmt::format("{}: {}", admin, page["message"].get<std::string>()));
    } else if (page["outcome"] != "done" && page["outcome"] != "waiting") {
      return fail(page["outcome"] == "rejected" ? ErrorCode::usage : ErrorCode::incomplete,
                  page["message"].get<std::string>());
    } else {
      page["admin"] = admin;
      return std::optional<nlohmann::json>(std::move(page));
    }
  }
  return std::nullopt;
}

/// Looks for the leader until the timeout, because only the leader can journal the decision. Returns the reply, whose
/// outcome is "done" or "waiting", with its sender in "admin".
Result<nlohmann::json> post_decision(const std::vector<AdminAddress>& admins, const std::string& verb,
                                     const std::string& query) {
  const int timeout_ms = default_timeout_ms(5000);
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::milliseconds(timeout_ms);
  WaitNotice notice;
  for (;;) {
    std::vector<std::string> errors;
    const std::optional<nlohmann::json> page = LOCKSTEP_TRY(offer_decision(admins, verb, query, timeout_ms, errors));
    if (page) return *page;
    if (std::chrono::steady_clock::now() >= deadline)
      return fail(ErrorCode::incomplete, join(errors, "; ") + "; check `lockstep cluster status`");

    notice.update(join(errors, "; "));
    std::this_thread::sleep_for(std::chrono::milliseconds(100));
  }
}

Result<void> resolve_command(const ResolveOptions& options) {
  if (int{options.retry} + int{options.abandon} + int{options.discard} + int{options.fail} != 1)
    return fail(ErrorCode::usage, "specify exactly one of --retry, --abandon, --discard and --fail");
  const char* const resolution = options.retry     ? "retry"
                                 : options.abandon ? "abandon"
                                 : options.fail    ? "fail"
                                                   : "discard";
  const std::vector<AdminAddress> members = LOCKSTEP_TRY(find_members(options.admins));
  LOCKSTEP_TRY(post_decision(members, "resolve",
                             fmt::format("call={}&resolution={}", url_encode(options.call, "-_."), resolution)));
  if (options.json)
    print_json_line({{"schema", "lockstep.resolve/1"}, {"call", options.call}, {"resolution", resolution}});
  else
    fmt::print("{} is no longer stuck\n", options.call);
  return {};
}

Result<void> unban_command(const SkipOptions& options) {
  const std::vector<AdminAddress> members = LOCKSTEP_TRY(find_members(options.admins));
  LOCKSTEP_TRY(post_decision(members, "unban", "invocation=" + url_encode(options.invocation, ".")));
  if (options.json)
    print_json_line({{"schema", "lockstep.unban/1"}, {"invocation", options.invocation}});
  else
    fmt::print("the ban of invocation {} has ended\n", options.invocation);
  return {};
}

struct DismissOptions {
  std::string invocation;
  std::vector<std::string> admins;
  bool json = false;
};

Result<void> dismiss_command(const DismissOptions& options) {
  const std::vector<AdminAddress> members = LOCKSTEP_TRY(find_members(options.admins));
  const std::string query = "invocation=" + url_encode(options.invocation, ".");
  nlohmann::json page = LOCKSTEP_TRY(post_decision(members, "dismiss", query));
  if (!page["remaining"].is_number_unsigned())
    return fail(ErrorCode::incomplete, fmt::format("{}: the reply is not valid lockstep.cluster.dismiss/1 JSON",
                                                   page["admin"].get<std::string>()));

  const auto remaining = page["remaining"].get<std::uint64_t>();
  if (options.json) {
    print_json_line({{"schema", "lockstep.dismiss/1"}, {"invocation", options.invocation}, {"remaining", remaining}});
  } else if (remaining == 0) {
    fmt::print("dismissed the losses up to invocation {}\n", options.invocation);
  } else {
    fmt::print("messages were lost after invocation {}, so `lockstep recover` still lists {}\n", options.invocation,
               pluralize(remaining, "lost message"));
  }
  return {};
}

struct CompactOptions {
  std::string actor;
  std::vector<std::string> admins;
  int timeout_ms = default_timeout_ms(60'000);
  bool json = false;
};

Result<void> compact_command(const CompactOptions& options) {
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::milliseconds(options.timeout_ms);
  const std::string query = "actor=" + url_encode(options.actor, "-_.");
  const std::vector<AdminAddress> members = LOCKSTEP_TRY(find_members(options.admins));
  nlohmann::json page = LOCKSTEP_TRY(post_decision(members, "compact", query));
  const AdminAddress& leader = *std::ranges::find(members, page["admin"].get<std::string>(), &AdminAddress::text);
  while (page["outcome"] == "waiting" && page["attempt"].is_string() && std::chrono::steady_clock::now() < deadline) {
    std::this_thread::sleep_for(std::chrono::milliseconds(20));
    const std::string attempt = url_encode(page["attempt"].get<std::string>(), "");
    page = LOCKSTEP_TRY(post_decision({leader}, "compact", fmt::format("{}&attempt={}", query, attempt)));
  }
  if (!page["bytes_before"].is_number_unsigned() || !page["bytes_after"].is_number_unsigned())
    return fail(ErrorCode::incomplete,
                fmt::format("cannot confirm that {} is compacted: {} has not executed the request; check `lockstep "
                            "cluster status`, and run the command again",
                            options.actor, leader.text()));
  const auto before = page["bytes_before"].get<std::uint64_t>();
  const auto after = page["bytes_after"].get<std::uint64_t>();
  if (options.json)
    print_json_line(
        {{"schema", "lockstep.compact/1"}, {"actor", options.actor}, {"bytes_before", before}, {"bytes_after", after}});
  else
    fmt::print("compacted {} from {} to {} bytes\n", options.actor, before, after);
  return {};
}

}  // namespace

void add_compact(cli::Command cluster) {
  auto options = std::make_shared<CompactOptions>();
  cli::Command command = cluster.add("compact", "Release an actor's freed memory, and remove its erased keys",
                                     [options] { return conclude(compact_command(*options)); });
  command.text("ACTOR", &options->actor, "TYPE/KEY, such as kv.Database/0").required();
  add_admin_list(command, &options->admins);
  command.integer("--timeout-ms", &options->timeout_ms, "Time to wait for the result", 1, 3'600'000).show_default();
  add_admin_options(command);
  command.json_flag(&options->json);
}

void add_unban(cli::Command recover) {
  auto options = std::make_shared<SkipOptions>();
  cli::Command command = recover.add("unban", "End the ban that a faulty handler has caused",
                                     [options] { return conclude(unban_command(*options)); });
  command.text("INVOCATION", &options->invocation, "ID that `recover` prints, such as 812.5.1").required();
  add_admin_list(command, &options->admins);
  add_admin_options(command);
  command.json_flag(&options->json);
}

void add_dismiss(cli::Command recover) {
  auto options = std::make_shared<DismissOptions>();
  cli::Command command = recover.add("dismiss", "Stop reporting the sent messages that were lost up to an invocation",
                                     [options] { return conclude(dismiss_command(*options)); });
  command.text("INVOCATION", &options->invocation, "Latest ID that `recover` prints for a loss, such as 812.5.1")
      .required();
  add_admin_list(command, &options->admins);
  add_admin_options(command);
  command.json_flag(&options->json);
}

void add_resolve(cli::Command recover) {
  auto options = std::make_shared<ResolveOptions>();
  cli::Command command = recover.add("resolve", "End a stuck call, timer or upgraded(), whose handler keeps trapping",
                                     [options] { return conclude(resolve_command(*options)); });
  command.text("ID", &options->call, "ID that `recover` prints, such as shop.Order/7#16777216").required();
  add_admin_list(command, &options->admins);
  command.flag("--retry", &options->retry, "Run the handler again now, even if it was skipped");
  command.flag("--abandon", &options->abandon,
               "Run failed() with TrapKind::abandoned instead of answered(), which says that the callee has committed");
  command.flag("--fail", &options->fail, "Run failed() for a call in doubt that the callee has not committed");
  command.flag("--discard", &options->discard,
               "Forget the call, cancel the timer, or let the actor go on without upgraded()");
  add_admin_options(command);
  command.json_flag(&options->json);
}

void add_skip(cli::Command recover) {
  auto options = std::make_shared<SkipOptions>();
  cli::Command command =
      recover.add("skip", "Permanently skip an invocation that crashes the program, or the requests behind it",
                  [options] { return skip_command(*options); });
  command.text("INVOCATION", &options->invocation, "ID that `recover` prints, such as 812.5.1").required();
  command.text("--data", &options->data, "Data directory of a stopped node");
  add_admin_list(command, &options->admins);
  command.flag("--confirm", &options->is_confirmed,
               "Skip it even if clients may have seen results of its batch, which can then change");
  add_admin_options(command);
  command.json_flag(&options->json);
}

}  // namespace lockstep
