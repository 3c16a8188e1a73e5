// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/hash_command.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <map>
#include <memory>
#include <nlohmann/json.hpp>
#include <system_error>

#include "base/decimal.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "replay/divergence/actor_hashes.hpp"
#include "replay/hash_compare.hpp"
#include "replay/hash_response.hpp"
#include "replay/release/releases.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "server/admin/admin_client.hpp"
#include "tools/cli/admin_options.hpp"
#include "tools/cli/history_output.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct HashCompareOptions {
  std::vector<std::string> sources;
  std::optional<std::uint64_t> at_batch;
  int timeout_ms = 2000;
  bool json = false;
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
    if (entry.kind == HashKind::closing) source.closing.push_back(entry.index);
  }
  return source;
}

Result<HashResponse> fetch_hashes(const AdminAddress& admin, int timeout_ms) {
  const auto body = LOCKSTEP_TRY(admin_get(admin, "/hash", timeout_ms));
  return parse_hash_response(body);
}

HashSource load_from_node(const std::string& name, const AdminAddress& admin, int timeout_ms) {
  HashSource source{.name = name, .checkpoints = {}, .closing = {}, .error = {}, .lost = {}, .origin = {}};
  auto page = fetch_hashes(admin, timeout_ms);
  if (page) {
    source.checkpoints = std::move(page->checkpoints);
    source.origin = page->origin;
  } else {
    source.error = page.error();
    std::string& message = source.error->message;
    if (const std::string named = admin.text() + ": "; message.starts_with(named)) message.erase(0, named.size());
  }
  return source;
}

Result<ActorHashes> load_actor_hashes(const std::string& source, const BatchRange& range, int timeout_ms) {
  const auto admin = parse_admin_address(source);
  if (!admin) return read_actor_hashes(source, range);
  return parse_actor_hashes(LOCKSTEP_TRY(
      admin_get(*admin, fmt::format("/hash/actors?after={}&last={}", range.after, range.last), timeout_ms)));
}

/// The actors in which two sources differ at the first differing checkpoint.
struct ActorComparison {
  std::array<std::string, 2> sources;
  Result<std::vector<DifferingActor>> actors;
};

ActorComparison compare_actors(const std::string& one, const std::string& other, const BatchRange& range,
                               int timeout_ms) {
  const auto left = load_actor_hashes(one, range, timeout_ms);
  const auto right = load_actor_hashes(other, range, timeout_ms);
  if (left && right) return {{one, other}, differing_actors(*left, *right)};
  if (auto actors = differing_actors_in_snapshots(one, other, range.last)) return {{one, other}, std::move(actors)};
  return {{one, other}, std::unexpected(left ? right.error() : left.error())};
}

/// Groups the sources by their state hash, and compares the first source with one source from every other group.
std::vector<ActorComparison> compare_actors(const std::vector<HashSource>& sources, const HashVerdict& verdict,
                                            int timeout_ms) {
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
      comparisons.push_back(compare_actors(first, source.name, range, timeout_ms));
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

/// Returns the checkpoint at `at_batch`, or the latest by default.
Result<Checkpoint> choose_checkpoint(const HashSource& source, std::optional<std::uint64_t> at_batch) {
  if (!at_batch) return source.checkpoints.back();
  const auto found = std::ranges::find(source.checkpoints, *at_batch, &Checkpoint::batch);
  if (found != source.checkpoints.end()) return *found;
  return fail(ErrorCode::usage,
              fmt::format("batch {} is not a checkpoint of {}; its checkpoints range from batch {} to {}", *at_batch,
                          source.name, source.checkpoints.front().batch, source.checkpoints.back().batch));
}

ExitCode hash_compare_command(const HashCompareOptions& options) {
  if (options.sources.size() < 2)
    return report({ErrorCode::usage, "specify at least two sources to compare, or use `hash show` for one"});
  if (const auto distinct = require_distinct_sources(options.sources); !distinct) return report(distinct.error());
  std::vector<HashSource> sources;
  sources.reserve(options.sources.size());
  for (const std::string& name : options.sources) sources.push_back(load_hash_source(name, options.timeout_ms));
  const HashVerdict verdict = compare_hashes(sources, options.at_batch);
  const auto comparisons = compare_actors(sources, verdict, options.timeout_ms);
  if (options.json) {
    print_json(sources, verdict, comparisons);
  } else {
    print_text(sources, verdict);
    for (const ActorComparison& comparison : comparisons) print_actor_comparison(comparison);
  }
  switch (verdict.kind) {
    case HashVerdict::Kind::equal:
      return ExitCode::equal;
    case HashVerdict::Kind::diverged:
      return ExitCode::different;
    case HashVerdict::Kind::incomplete:
      return ExitCode::incomplete;
    case HashVerdict::Kind::incompatible:
      return ExitCode::incompatible;
  }
  return ExitCode::incomplete;
}

/// Prints a checkpoint of the single source in `options.sources`.
ExitCode hash_show_command(const HashCompareOptions& options) {
  const HashSource source = load_hash_source(options.sources.front(), options.timeout_ms);
  if (source.error) return report({source.error->code, fmt::format("{}: {}", source.name, source.error->message)});
  const auto at = choose_checkpoint(source, options.at_batch);
  if (!at) return report(at.error());
  if (options.json) {
    nlohmann::json out{{"schema", "lockstep.hash.show/1"}, {"name", source.name}, {"batch", at->batch}};
    add_checkpoint(out, *at);
    if (!source.lost.empty()) out["lost"] = source.lost;
    print_json_line(out);
  } else {
    fmt::print("batch {}  seq {}  root {}  effects {}  chain {}\n", with_separators(at->batch),
               with_separators(at->seq), at->root.short_hex(), at->effects.short_hex(), at->chain.short_hex());
  }
  if (source.lost.empty()) return ExitCode::equal;
  return report({ErrorCode::incomplete, source.lost});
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

HashSource load_hash_source(const std::string& name, int timeout_ms) {
  const auto admin = parse_admin_address(name);
  if (!admin && looks_like_address(name)) {
    HashSource source{.name = name, .checkpoints = {}, .closing = {}, .error = admin.error(), .lost = {}, .origin = {}};
    return source;
  }
  HashSource source = admin ? load_from_node(name, *admin, timeout_ms) : load_from_directory(name);
  if (!source.error && source.checkpoints.empty())
    source.error = Error{ErrorCode::incomplete,
                         source.lost.empty()
                             ? "no checkpoint yet; send more requests, or run `lockstep snapshot take` on the leader"
                             : source.lost};
  return source;
}

void add_hash(cli::Command parent) {
  cli::Command group = parent.add("hash", "Show or compare state hashes");
  const auto add = [&](const char* name, const char* help, const char* source_help, const char* at_help,
                       ExitCode (*handler)(const HashCompareOptions&)) {
    auto options = std::make_shared<HashCompareOptions>();
    cli::Command command = group.add(name, help, [options, handler] { return handler(*options); });
    cli::Option source = command.list("SOURCE", &options->sources, source_help).required();
    if (handler == hash_show_command) source.single();
    command.integer("--at", &options->at_batch, at_help, 1);
    command.integer("--timeout-ms", &options->timeout_ms, "Time to wait for each node", 1, 600'000);
    add_admin_options(command);
    command.json_flag(&options->json);
  };
  add("compare", "Compare nodes or data directories at their latest common checkpoint",
      "Two or more admin addresses (HOST:PORT) or data directories", "Compare at this batch", hash_compare_command);
  add("show", "Print the latest checkpoint of a node or data directory", "Admin address (HOST:PORT) or data directory",
      "Show the checkpoint at this batch", hash_show_command);
  add_hash_list(group);
}

}  // namespace lockstep
