// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/commands.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <map>
#include <memory>
#include <nlohmann/json.hpp>
#include <system_error>

#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "replay/core/actor_hashes.hpp"
#include "replay/core/hash_compare.hpp"
#include "replay/core/releases.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "server/admin/admin_client.hpp"
#include "tools/cli/hash_command.hpp"
#include "tools/cli/member_discovery.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct HashCompareOptions {
  std::vector<std::string> sources;
  std::vector<std::string> admins;
  std::optional<std::uint64_t> at_batch;
  std::uint32_t last = 0;  ///< If not 0, the number of checkpoints to list.
  int timeout_ms = default_timeout_ms(2000);
  bool json = false;
  std::map<std::string, AdminAddress> nodes;  ///< The sources that are running nodes, by name.

  [[nodiscard]] std::optional<AdminAddress> address_of(const std::string& source) const {
    const auto found = nodes.find(source);
    return found == nodes.end() ? std::nullopt : std::optional(found->second);
  }
};

/// Returns the cluster ID of a journal, and the digests of its program and current settings. If the journal's settings
/// cannot be read, only the cluster ID is set.
HashOrigin origin_of_directory(Disk& disk, const std::string& directory, const HardState& state) {
  HashOrigin origin{.cluster = state.cluster_id, .application = 0, .genesis = {}};
  const std::optional<Genesis> genesis = newest_genesis(disk, directory);
  if (!genesis) return origin;
  origin.application = genesis->application;
  origin.genesis = settings_digest(*genesis);
  return origin;
}

Result<HashLogContent> recorded_in(Disk& disk, const std::string& directory, const HardState& state) {
  if (!LOCKSTEP_TRY(has_hash_log(disk, directory)))
    return fail(ErrorCode::incomplete,
                fmt::format("{} has no {} file; start a node on the directory, or on a copy, to recompute the hashes",
                            directory, hash_log_name));
  auto content = LOCKSTEP_TRY(read_hash_log(disk, directory));
  const std::string path = fmt::format("{}/{}", directory, hash_log_name);
  LOCKSTEP_TRY(check_owner(content.header, path, state.cluster_id, state.replica_id));
  return content;
}

HashSource load_from_directory(const std::string& directory) {
  HashSource source{.name = directory, .checkpoints = {}, .closing = {}, .error = {}, .lost = {}, .origin = {}};
  PosixDisk disk;
  if (const auto there = require_journal(disk, directory); !there) {
    source.error = there.error();
    source.error->message += "; for a running node, specify an admin address as HOST:PORT";
    return source;
  }
  const auto state = load_hard_state(disk, directory);
  if (!state) {
    source.error = state.error();
    return source;
  }
  source.origin = origin_of_directory(disk, directory, *state);
  const auto content = recorded_in(disk, directory, *state);
  if (!content) {
    source.error = content.error();
    return source;
  }
  source.lost = describe_torn(*content, directory);
  for (const HashEntry& entry : content->entries) {
    // The node restarted from a snapshot here. Drop the earlier hashes, because some may be missing.
    if (entry.kind == HashKind::resumed) {
      source.checkpoints.clear();
      source.closing.clear();
    }
    source.checkpoints.push_back(checkpoint_of(entry));
    if (entry.kind != HashKind::checkpoint) source.closing.push_back(entry.index);
  }
  return source;
}

Result<HashResponse> fetch_hashes(const AdminAddress& admin, int timeout_ms) {
  const auto body = LOCKSTEP_TRY(admin_get(admin, "/hash", timeout_ms));
  return decode_hash_response(body);
}

HashSource load_from_node(const std::string& name, const AdminAddress& admin, int timeout_ms) {
  HashSource source{.name = name, .checkpoints = {}, .closing = {}, .error = {}, .lost = {}, .origin = {}};
  auto page = fetch_hashes(admin, timeout_ms);
  if (page) {
    source.checkpoints = std::move(page->checkpoints);
    source.origin = page->origin;
    // The first hash may be that of the node's starting snapshot, which a clean stop can take at any batch.
    if (!source.checkpoints.empty()) source.closing.push_back(source.checkpoints.front().batch);
  } else {
    source.error = page.error();
    std::string& message = source.error->message;
    if (const std::string named = admin.text() + ": "; message.starts_with(named)) message.erase(0, named.size());
  }
  return source;
}

Result<ActorHashes> load_actor_hashes(const std::string& source, const BatchRange& range,
                                      const HashCompareOptions& options) {
  const auto admin = options.address_of(source);
  if (!admin) return read_actor_hashes(source, range);
  return decode_actor_hashes(LOCKSTEP_TRY(
      admin_get(*admin, fmt::format("/hash/actors?after={}&last={}", range.after, range.last), options.timeout_ms)));
}

/// The actors in which two sources differ at the first differing checkpoint.
struct ActorComparison {
  std::array<std::string, 2> sources;
  Result<std::vector<DifferingActor>> actors;
};

ActorComparison compare_actors(const std::string& one, const std::string& other, const BatchRange& range,
                               const HashCompareOptions& options) {
  const auto left = load_actor_hashes(one, range, options);
  const auto right = load_actor_hashes(other, range, options);
  if (left && right) return {{one, other}, differing_actors(*left, *right)};
  if (auto actors = differing_actors_in_snapshots(one, other, range.last)) return {{one, other}, std::move(actors)};
  return {{one, other}, std::unexpected(left ? right.error() : left.error())};
}

/// Groups the sources by their state hash, and compares the first source with one source from every other group.
std::vector<ActorComparison> compare_actors(const std::vector<HashSource>& sources, const HashVerdict& verdict,
                                            const HashCompareOptions& options) {
  const BatchRange range{verdict.last_equal_batch, verdict.first_different_batch};
  std::vector<ActorComparison> comparisons;
  std::vector<Checkpoint> seen;
  std::string first;
  for (const HashSource& source : sources) {
    const auto at = std::ranges::find(source.checkpoints, range.last, &Checkpoint::batch);
    if (at == source.checkpoints.end() || std::ranges::count(seen, *at) != 0) continue;
    if (seen.empty()) {
      first = source.name;
    } else {
      comparisons.push_back(compare_actors(first, source.name, range, options));
    }
    seen.push_back(*at);
  }
  return comparisons;
}

void print_actor_comparison(const ActorComparison& comparison) {
  const auto& [one, other] = comparison.sources;
  const auto& actors = comparison.actors;
  fmt::print("actors that differ between {} and {}: {}\n", one, other,
             !actors           ? "unknown, because " + actors.error().message
             : actors->empty() ? "none found"
                               : summarize_actors(*actors));
  const auto directory = [](const std::string& source, const char* placeholder) {
    return parse_admin_address(source) ? placeholder : shell_word(source);
  };
  fmt::print("to find the cause, run your application's executable with: replay bisect {} {}\n",
             directory(one, "BUNDLE_A"), directory(other, "BUNDLE_B"));
}

std::string_view verdict_name(HashVerdict::Kind kind) {
  switch (kind) {
    case HashVerdict::Kind::equal:
      return "equal";
    case HashVerdict::Kind::diverged:
      return "DIVERGED";
    case HashVerdict::Kind::incomplete:
      return "INCOMPLETE";
    case HashVerdict::Kind::incompatible:
      return "INCOMPATIBLE";
  }
  return "?";
}

void print_text(const std::vector<HashSource>& sources, const HashVerdict& verdict) {
  if (verdict.batch != 0) fmt::print("comparing at batch {}\n", with_separators(verdict.batch));
  std::size_t width = 0;
  for (const HashSource& source : sources) width = std::max(width, source.name.size());
  std::size_t replying = 0;
  for (std::size_t i = 0; i < sources.size(); ++i) {
    if (sources[i].error) {
      fmt::print("{:<{}}  not compared: {}\n", sources[i].name, width, sources[i].error->message);
      continue;
    }
    if (!verdict.at[i]) continue;
    const Checkpoint& at = *verdict.at[i];
    const std::size_t group = replying < verdict.group.size() ? verdict.group[replying] : 0;
    ++replying;
    const std::uint64_t ahead = sources[i].checkpoints.back().batch - at.batch;
    fmt::print("{:<{}}  seq {}  root {}  effects {}  chain {}{}{}\n", sources[i].name, width, with_separators(at.seq),
               at.root.short_hex(), at.effects.short_hex(), at.chain.short_hex(),
               ahead == 0 ? "" : fmt::format("  ({} ahead)", pluralize(ahead, "batch")), group == 0 ? "" : "  DIFFERS");
  }
  if (verdict.kind == HashVerdict::Kind::diverged) {
    fmt::print("DIVERGED: equal up to batch {}, different at batch {}\n", with_separators(verdict.last_equal_batch),
               with_separators(verdict.first_different_batch));
  } else if (verdict.kind == HashVerdict::Kind::equal) {
    fmt::print("equal up to batch {}\n", with_separators(verdict.batch));
  } else {
    fmt::print("{}: {}\n", verdict_name(verdict.kind), verdict.reason);
  }
}

void add_checkpoint(nlohmann::json& object, const Checkpoint& at) {
  object["seq"] = at.seq;
  object["root"] = at.root.hex();
  object["effects"] = at.effects.hex();
  object["chain"] = at.chain.hex();
}

void print_json(const std::vector<HashSource>& sources, const HashVerdict& verdict,
                const std::vector<ActorComparison>& comparisons) {
  nlohmann::json out{{"schema", "lockstep.hash.compare/1"},
                     {"verdict", verdict_name(verdict.kind)},
                     {"batch", verdict.batch},
                     {"sources", nlohmann::json::array()}};
  if (verdict.kind == HashVerdict::Kind::diverged)
    out["since"] = {verdict.last_equal_batch, verdict.first_different_batch};
  for (const auto& [pair, actors] : comparisons)
    out["differences"].push_back(actors ? nlohmann::json{{"sources", pair}, {"actors", *actors}}
                                        : nlohmann::json{{"sources", pair}, {"error", actors.error().message}});
  if (!verdict.reason.empty()) out["reason"] = verdict.reason;
  for (std::size_t i = 0; i < sources.size(); ++i) {
    nlohmann::json source{{"name", sources[i].name}};
    if (sources[i].error) source["error"] = sources[i].error->message;
    if (verdict.at[i]) add_checkpoint(source, *verdict.at[i]);
    out["sources"].push_back(std::move(source));
  }
  print_json_line(out);
}

/// Returns true if `name` looks like an address, even an invalid one.
bool looks_like_address(const std::string& name) {
  if (name.starts_with("http://") || name.starts_with("https://")) return true;
  const auto colon = name.rfind(':');
  return colon != std::string::npos && colon + 1 != name.size() && name.find('/') == std::string::npos &&
         name.find_first_not_of("0123456789", colon + 1) == std::string::npos;
}

/// Returns the canonical address or path of a source.
std::string identity_of(const std::string& source) {
  if (const auto admin = parse_admin_address(source)) return admin->text();
  std::error_code ignored;
  const auto path = std::filesystem::weakly_canonical(source, ignored);
  return (path.has_filename() ? path : path.parent_path()).string();
}

/// The checkpoints of all sources at one batch.
struct HashListRow {
  std::vector<const Checkpoint*> of_source;  ///< One per source; null if that source has no checkpoint at this batch.
  bool is_listed = false;
  bool follows_gap = false;  ///< True if the output omits the row before this one.

  [[nodiscard]] std::ptrdiff_t count(const Checkpoint* equal_to = nullptr) const {
    return std::ranges::count_if(of_source, [&](const Checkpoint* each) {
      return each != nullptr && (equal_to == nullptr || *each == *equal_to);
    });
  }
  [[nodiscard]] const Checkpoint& any() const {
    return **std::ranges::find_if(of_source, [](const Checkpoint* each) { return each != nullptr; });
  }
  [[nodiscard]] bool has_difference() const { return count(&any()) != count(); }
  [[nodiscard]] std::string_view agreement(const Checkpoint* one) const {
    return count() == 1 ? "alone" : 2 * count(one) > count() ? "equal" : "differs";
  }
};

/// Returns the newest `last` rows, the rows around the first difference, and the newest row of each source.
std::vector<HashListRow> select_hash_rows(const std::vector<HashSource>& sources, std::size_t last) {
  std::map<std::uint64_t, HashListRow> by_batch;
  for (std::size_t i = 0; i < sources.size(); ++i) {
    if (sources[i].error) continue;
    for (const Checkpoint& checkpoint : sources[i].checkpoints) {
      by_batch[checkpoint.batch].of_source.resize(sources.size());
      by_batch[checkpoint.batch].of_source[i] = &checkpoint;
    }
    by_batch[sources[i].checkpoints.back().batch].is_listed = true;
  }
  std::vector<HashListRow> all, listed;
  for (auto& [batch, row] : by_batch) all.push_back(std::move(row));
  const auto different =
      static_cast<std::size_t>(std::ranges::find_if(all, &HashListRow::has_difference) - all.begin());
  for (std::size_t i = 0; i < all.size(); ++i) {
    all[i].is_listed |= all.size() - i <= last || (different < all.size() && i + 3 >= different && i <= different + 1);
    all[i].follows_gap = !listed.empty() && !all[i - 1].is_listed;
    if (all[i].is_listed) listed.push_back(all[i]);
  }
  return listed;
}

void print_hash_rows(const std::vector<HashSource>& sources, const std::vector<HashListRow>& rows,
                     const HashVerdict& verdict) {
  const auto print_line = [&](const auto& batch, const auto& seq, const auto& cell_of) {
    std::string line = fmt::format("{:>10}  {:>12}", batch, seq);
    for (std::size_t i = 0; i < sources.size(); ++i)
      line += fmt::format("  {:<{}}", cell_of(i), std::max<std::size_t>(24, sources[i].name.size()));
    fmt::print("{}\n", line.erase(line.find_last_not_of(' ') + 1));
  };
  print_line("batch", "seq", [&](std::size_t i) { return sources[i].name; });
  for (const HashListRow& row : rows) {
    if (row.follows_gap) fmt::print("{:>10}\n", "...");
    print_line(row.any().batch, row.any().seq, [&](std::size_t i) -> std::string {
      const Checkpoint* const at = row.of_source[i];
      return at == nullptr ? "-" : at->root.short_hex() + (row.agreement(at) == "differs" ? " DIFFERS" : "");
    });
  }
  for (const HashSource& source : sources)
    if (source.error) fmt::print("{}  not compared: {}\n", source.name, source.error->message);
  if (verdict.first_different_batch != 0) return fmt::print("DIVERGED at batch {}\n", verdict.first_different_batch);
  if (!verdict.reason.empty()) fmt::print("INCOMPLETE: {}\n", verdict.reason);
}

void print_hash_rows_as_json(const std::vector<HashSource>& sources, const std::vector<HashListRow>& rows,
                             const HashVerdict& verdict) {
  nlohmann::json out{{"schema", "lockstep.hash.list/1"}, {"checkpoints", nlohmann::json::array()}};
  for (const HashSource& source : sources) {
    nlohmann::json& entry = out["sources"].emplace_back(nlohmann::json{{"name", source.name}});
    if (source.error) entry["error"] = source.error->message;
  }
  for (const HashListRow& row : rows) {
    nlohmann::json entry{{"batch", row.any().batch}, {"seq", row.any().seq}, {"follows_gap", row.follows_gap}};
    for (const Checkpoint* at : row.of_source)
      entry["hashes"].push_back(at == nullptr ? nlohmann::json()
                                              : nlohmann::json{{"root", at->root.hex()},
                                                               {"effects", at->effects.hex()},
                                                               {"chain", at->chain.hex()},
                                                               {"agreement", row.agreement(at)}});
    out["checkpoints"].push_back(std::move(entry));
  }
  if (verdict.first_different_batch != 0) out["first_different_batch"] = verdict.first_different_batch;
  if (!verdict.reason.empty()) out["reason"] = verdict.reason;
  print_json_line(out);
}

/// Removes the checkpoints after `batch`. Fails if a readable source has no checkpoint at that batch.
Result<void> truncate_after(std::uint64_t batch, std::vector<HashSource>& sources) {
  for (HashSource& source : sources) {
    if (source.error) continue;
    const auto found = std::ranges::find(source.checkpoints, batch, &Checkpoint::batch);
    if (found == source.checkpoints.end())
      return fail(ErrorCode::usage,
                  fmt::format("batch {} is not a checkpoint of {}; its checkpoints range from batch {} to {}", batch,
                              source.name, source.checkpoints.front().batch, source.checkpoints.back().batch));
    source.checkpoints.erase(found + 1, source.checkpoints.end());
  }
  return {};
}

Result<ExitCode> list_checkpoints(std::vector<HashSource> sources, const HashCompareOptions& options) {
  if (options.at_batch) LOCKSTEP_TRY(truncate_after(*options.at_batch, sources));
  HashVerdict verdict = compare_hashes(sources, std::nullopt);
  if (verdict.kind == HashVerdict::Kind::incompatible) return fail(ErrorCode::incompatible, verdict.reason);
  const std::vector<HashListRow> rows = select_hash_rows(sources, options.last);
  // compare_hashes() checks only the batches that all sources have. Also report a difference at a batch that only
  // some of the sources have.
  if (const auto row = std::ranges::find_if(rows, &HashListRow::has_difference); row != rows.end())
    verdict.first_different_batch = row->any().batch;
  if (sources.size() == 1 && !sources[0].error) verdict.reason = sources[0].lost;
  options.json ? print_hash_rows_as_json(sources, rows, verdict) : print_hash_rows(sources, rows, verdict);
  if (verdict.first_different_batch != 0) return ExitCode::different;
  return verdict.reason.empty() ? ExitCode::success : ExitCode::incomplete;
}

Result<ExitCode> hash_compare_command(HashCompareOptions options) {
  const std::size_t needed_sources = options.last == 0 ? 2 : 1;
  std::vector<std::string> names = options.sources;
  if (options.sources.empty() && options.admins.size() < needed_sources) {
    const std::vector<AdminAddress> members = LOCKSTEP_TRY(find_members(options.admins, SilentMembers::keep));
    names = address_texts(members);
    for (const AdminAddress& at : members) options.nodes.emplace(at.text(), at);
  } else {
    names.append_range(options.admins);
    for (const std::string& name : names)
      if (const auto at = parse_named_address(name)) options.nodes.emplace(name, *at);
  }

  if (names.size() < needed_sources)
    return fail(ErrorCode::usage,
                "specify at least two sources with --data or --admin, or one source and --last N to list its hashes");
  LOCKSTEP_TRY(require_distinct_sources(names));
  std::vector<HashSource> sources;
  sources.reserve(names.size());
  for (const std::string& name : names)
    sources.push_back(load_hash_source(name, options.address_of(name), options.timeout_ms));
  if (options.last != 0) return list_checkpoints(std::move(sources), options);
  const HashVerdict verdict = compare_hashes(sources, options.at_batch);
  const auto comparisons = compare_actors(sources, verdict, options);
  if (options.json) {
    print_json(sources, verdict, comparisons);
  } else {
    print_text(sources, verdict);
    for (const ActorComparison& comparison : comparisons) print_actor_comparison(comparison);
  }
  switch (verdict.kind) {
    case HashVerdict::Kind::equal:
      return ExitCode::success;
    case HashVerdict::Kind::diverged:
      return ExitCode::different;
    case HashVerdict::Kind::incomplete:
      return ExitCode::incomplete;
    case HashVerdict::Kind::incompatible:
      return ExitCode::incompatible;
  }
  return ExitCode::incomplete;
}

}  // namespace

Result<void> require_distinct_sources(const std::vector<std::string>& sources) {
  std::map<std::string, std::string> named;  // Maps each canonical address or path to the argument that named it.
  for (const std::string& source : sources) {
    const auto [first, is_new] = named.emplace(identity_of(source), source);
    if (!is_new)
      return fail(ErrorCode::usage,
                  fmt::format("{} is listed twice{}; sources must be distinct", first->second,
                              source == first->second ? std::string() : fmt::format(", also as {}", source)));
  }
  return {};
}

HashSource load_hash_source(const std::string& name, const std::optional<AdminAddress>& admin, int timeout_ms) {
  if (const auto parsed = parse_admin_address(name); !parsed && looks_like_address(name)) {
    HashSource source{
        .name = name, .checkpoints = {}, .closing = {}, .error = parsed.error(), .lost = {}, .origin = {}};
    return source;
  }
  HashSource source = admin ? load_from_node(name, *admin, timeout_ms) : load_from_directory(name);
  if (!source.error && source.checkpoints.empty())
    source.error = Error{ErrorCode::incomplete,
                         source.lost.empty()
                             ? "no checkpoint yet; send more requests, or run `lockstep cluster snapshot` on the leader"
                             : source.lost};
  return source;
}

void add_compare(cli::Command cluster) {
  auto options = std::make_shared<HashCompareOptions>();
  cli::Command command = cluster.add("compare", "Compare the state hashes of nodes or data directories",
                                     [options] { return conclude(hash_compare_command(*options)); });
  command.list("SOURCE,--data", &options->sources, "Data directories; without the flag, also admin addresses");
  add_admin_list(command, &options->admins);
  command.integer("--batch", &options->at_batch, "Compare at this batch (default: the latest common checkpoint)", 1);
  command.integer("--last", &options->last, "List the last N checkpoints side by side; one source suffices", 1,
                  UINT32_MAX);
  command.integer("--timeout-ms", &options->timeout_ms, "Time to wait for each node", 1, 600'000);
  add_admin_options(command);
  command.json_flag(&options->json);
}

}  // namespace lockstep
