// SPDX-License-Identifier: Apache-2.0
#include "replay/core/hash_compare.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <map>
#include <nlohmann/json.hpp>
#include <type_traits>
#include <utility>

#include "base/json_text.hpp"

namespace lockstep {
namespace {

using nlohmann::json;

constexpr const char* page_schema = "lockstep.hash/2";

template <class Number>
bool read_number(const json& object, const char* key, Number& into) {
  const auto found = object.find(key);
  if (found == object.end() || !found->is_number_integer()) return false;
  if (std::is_unsigned_v<Number> && !found->is_number_unsigned()) return false;
  into = found->get<Number>();
  return true;
}

bool read_digest(const json& object, const char* key, Digest& into) {
  const auto found = object.find(key);
  if (found == object.end() || !found->is_string()) return false;
  const auto digest = Digest::from_hex(found->get_ref<const std::string&>());
  if (digest) into = *digest;
  return digest.has_value();
}

const Checkpoint* find_checkpoint(const HashSource& source, std::uint64_t batch) {
  const auto found = std::ranges::lower_bound(source.checkpoints, batch, {}, &Checkpoint::batch);
  return found != source.checkpoints.end() && found->batch == batch ? &*found : nullptr;
}

/// Returns the batches at which every readable source has a checkpoint, in ascending order.
std::vector<std::uint64_t> common_batches(const std::vector<HashSource>& sources) {
  std::map<std::uint64_t, std::size_t> count;
  std::size_t replying = 0;
  for (const HashSource& source : sources) {
    if (source.error) continue;
    ++replying;
    for (const Checkpoint& checkpoint : source.checkpoints) ++count[checkpoint.batch];
  }
  std::vector<std::uint64_t> common;
  for (const auto& [batch, source_count] : count)
    if (source_count == replying) common.push_back(batch);
  return common;
}

bool all_equal_at(const std::vector<HashSource>& sources, std::uint64_t batch) {
  const Checkpoint* first = nullptr;
  for (const HashSource& source : sources) {
    if (source.error) continue;
    const Checkpoint* checkpoint = find_checkpoint(source, batch);
    if (first == nullptr) first = checkpoint;
    if (checkpoint == nullptr || *checkpoint != *first) return false;
  }
  return true;
}

/// Returns the first batch up to `last` at which one source recorded a hash and another did not, or 0. Nodes that agree
/// take their checkpoints at the same batches, so such a batch proves that the states differ.
std::uint64_t first_unmatched_batch(const std::vector<HashSource>& sources, std::uint64_t last) {
  std::uint64_t first = 0;
  for (const HashSource& source : sources) {
    for (const Checkpoint& checkpoint : source.checkpoints) {
      const std::uint64_t batch = checkpoint.batch;
      if (batch > last || (first != 0 && batch >= first) || std::ranges::binary_search(source.closing, batch)) continue;
      const auto passed = [&](const HashSource& other) {
        return !other.error && !other.checkpoints.empty() && other.checkpoints.front().batch <= batch &&
               other.checkpoints.back().batch >= batch && find_checkpoint(other, batch) == nullptr;
      };
      if (std::ranges::any_of(sources, passed)) first = batch;
    }
  }
  return first;
}

/// Explains why two sources' hashes are not comparable: they come from different clusters, programs or initial settings
/// (the genesis record). Returns "" if there is no such reason. The genesis is checked last, because a different
/// cluster or program also changes it.
std::string difference(const HashOrigin& a, const HashOrigin& b) {
  if (a.cluster != b.cluster) return fmt::format("cluster {} and cluster {}", a.cluster.hex(), b.cluster.hex());
  if (a.application == 0 || b.application == 0) return {};
  if (a.application != b.application)
    return fmt::format(
        "same cluster, but the programs differ in actors, messages or state layout (application {:016x} and {:016x})",
        a.application, b.application);
  if (a.genesis == b.genesis) return {};
  return fmt::format(
      "same cluster, but the [genesis] settings differ in shards, limits, checkpoint interval or seed ({} and {})",
      a.genesis.short_hex(), b.genesis.short_hex());
}

/// Returns the reason the sources cannot be compared, or "".
std::string incompatibility(const std::vector<HashSource>& sources) {
  for (std::size_t i = 0; i < sources.size(); ++i) {
    for (std::size_t j = i + 1; j < sources.size(); ++j) {
      if (!sources[i].origin || !sources[j].origin) continue;
      const std::string what = difference(*sources[i].origin, *sources[j].origin);
      if (!what.empty())
        return fmt::format("{} and {} have unrelated journals: {}", sources[i].name, sources[j].name, what);
    }
  }
  return {};
}

/// Groups the sources that have equal hashes. Groups are numbered by size; group 0 is the largest.
void group_sources(HashVerdict& verdict) {
  std::vector<std::pair<Checkpoint, std::size_t>> groups;  // Each distinct checkpoint and its count.
  for (const auto& checkpoint : verdict.at) {
    if (!checkpoint) continue;
    const auto known = std::ranges::find(groups, *checkpoint, &std::pair<Checkpoint, std::size_t>::first);
    if (known == groups.end()) {
      groups.emplace_back(*checkpoint, 1);
    } else {
      ++known->second;
    }
  }
  std::ranges::stable_sort(groups, std::greater{}, &std::pair<Checkpoint, std::size_t>::second);

  verdict.group.clear();
  for (const auto& checkpoint : verdict.at) {
    if (!checkpoint) continue;
    const auto known = std::ranges::find(groups, *checkpoint, &std::pair<Checkpoint, std::size_t>::first);
    verdict.group.push_back(static_cast<std::size_t>(known - groups.begin()));
  }
}

}  // namespace

std::string encode_hash_response(const HashResponse& page) {
  json out{{"schema", page_schema},
           {"cluster", page.origin.cluster.hex()},
           {"application", page.origin.application},
           {"genesis", page.origin.genesis.hex()},
           {"checkpoints", json::array()}};
  for (const Checkpoint& checkpoint : page.checkpoints)
    out["checkpoints"].push_back({{"batch", checkpoint.batch},
                                  {"seq", checkpoint.seq},
                                  {"time_ns", checkpoint.time_ns},
                                  {"root", checkpoint.root.hex()},
                                  {"effects", checkpoint.effects.hex()},
                                  {"chain", checkpoint.chain.hex()}});
  return json_text(out);
}

Result<HashResponse> decode_hash_response(const std::string& body) {
  const json page = parse_json(body);
  const auto reject = [] { return fail(ErrorCode::incomplete, "the reply is not valid lockstep.hash/2 JSON"); };
  if (!page.is_object() || page.value("schema", json()) != page_schema) return reject();
  const auto listed = page.find("checkpoints");
  if (listed == page.end() || !listed->is_array()) return reject();
  HashResponse read;
  if (!read_digest(page, "cluster", read.origin.cluster) || !read_digest(page, "genesis", read.origin.genesis) ||
      !read_number(page, "application", read.origin.application))
    return reject();
  std::vector<Checkpoint>& checkpoints = read.checkpoints;
  for (const json& entry : *listed) {
    Checkpoint checkpoint;
    if (!entry.is_object() || !read_number(entry, "batch", checkpoint.batch) ||
        !read_number(entry, "seq", checkpoint.seq) || !read_number(entry, "time_ns", checkpoint.time_ns) ||
        !read_digest(entry, "root", checkpoint.root) || !read_digest(entry, "effects", checkpoint.effects) ||
        !read_digest(entry, "chain", checkpoint.chain))
      return reject();
    if (!checkpoints.empty() && checkpoints.back().batch >= checkpoint.batch) return reject();
    checkpoints.push_back(checkpoint);
  }
  return read;
}

HashVerdict compare_hashes(const std::vector<HashSource>& sources, std::optional<std::uint64_t> at_batch) {
  HashVerdict verdict;
  verdict.at.resize(sources.size());
  std::size_t replying = 0;
  for (const HashSource& source : sources) {
    if (!source.error) {
      ++replying;
    } else if (verdict.reason.empty()) {
      verdict.reason = fmt::format("{}: {}", source.name, source.error->message);
    }
  }

  const auto another = std::ranges::find_if(
      sources, [](const HashSource& source) { return source.error && source.error->code == ErrorCode::incompatible; });
  if (another != sources.end()) {
    verdict.kind = HashVerdict::Kind::incompatible;
    verdict.reason = fmt::format("{}: {}", another->name, another->error->message);
    return verdict;
  }
  if (std::string why = incompatibility(sources); !why.empty()) {
    verdict.kind = HashVerdict::Kind::incompatible;
    verdict.reason = std::move(why);
    return verdict;
  }

  if (sources.size() < 2 && verdict.reason.empty()) verdict.reason = "fewer than two sources have a checkpoint";
  if (replying == 0) return verdict;

  const std::vector<std::uint64_t> common = common_batches(sources);
  if (at_batch && !std::ranges::binary_search(common, *at_batch)) {
    verdict.reason = fmt::format("batch {} is not a checkpoint in every source", *at_batch);
    return verdict;
  }
  const std::uint64_t unmatched = first_unmatched_batch(sources, at_batch.value_or(UINT64_MAX));
  if (common.empty() && unmatched == 0) {
    verdict.reason = "the sources have no checkpoint in common; to force one, run `cluster snapshot` on the leader";
    return verdict;
  }

  if (!common.empty()) verdict.batch = at_batch.value_or(common.back());
  for (std::size_t i = 0; i < sources.size(); ++i)
    if (const Checkpoint* checkpoint = sources[i].error ? nullptr : find_checkpoint(sources[i], verdict.batch))
      verdict.at[i] = *checkpoint;
  group_sources(verdict);

  // Any mismatch is a divergence, even if later checkpoints match.
  for (const std::uint64_t batch : common) {
    if (batch > verdict.batch || (unmatched != 0 && batch > unmatched)) break;
    if (!all_equal_at(sources, batch)) {
      verdict.kind = HashVerdict::Kind::diverged;
      verdict.first_different_batch = batch;
      return verdict;
    }
    verdict.last_equal_batch = batch;
  }
  if (unmatched != 0) {
    verdict.kind = HashVerdict::Kind::diverged;
    verdict.first_different_batch = unmatched;
    return verdict;
  }

  for (const HashSource& source : sources)
    if (verdict.reason.empty() && !at_batch) verdict.reason = source.lost;
  verdict.kind = verdict.reason.empty() ? HashVerdict::Kind::equal : HashVerdict::Kind::incomplete;
  return verdict;
}

}  // namespace lockstep
