// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <map>
#include <memory>
#include <nlohmann/json.hpp>

#include "replay/hash_compare.hpp"
#include "tools/cli/admin_options.hpp"
#include "tools/cli/hash_command.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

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

struct HashListCommand {
  std::vector<std::string> names;
  std::uint32_t last = 20;
  int timeout_ms = 2000;
  bool json = false;

  [[nodiscard]] ExitCode run() const {
    if (const auto distinct = require_distinct_sources(names); !distinct) return report(distinct.error());
    std::vector<HashSource> sources;
    for (const std::string& name : names) sources.push_back(load_hash_source(name, timeout_ms));
    HashVerdict verdict = compare_hashes(sources, std::nullopt);
    if (verdict.kind == HashVerdict::Kind::incompatible) return report({ErrorCode::incompatible, verdict.reason});
    const std::vector<HashListRow> rows = select_hash_rows(sources, last);
    // compare_hashes() checks only the batches that all sources have. Also report a difference at a batch that only
    // some of the sources have.
    if (const auto row = std::ranges::find_if(rows, &HashListRow::has_difference); row != rows.end())
      verdict.first_different_batch = row->any().batch;
    if (sources.size() == 1 && !sources[0].error) verdict.reason = sources[0].lost;
    json ? print_hash_rows_as_json(sources, rows, verdict) : print_hash_rows(sources, rows, verdict);
    if (verdict.first_different_batch != 0) return ExitCode::different;
    return verdict.reason.empty() ? ExitCode::equal : ExitCode::incomplete;
  }
};

}  // namespace

void add_hash_list(cli::Command group) {
  auto own = std::make_shared<HashListCommand>();
  cli::Command command = group.add("list", "List recent checkpoints side by side and show the first mismatch",
                                   [own] { return own->run(); });
  command.list("SOURCE", &own->names, "Admin addresses (HOST:PORT) or data directories").required();
  command.integer("--last", &own->last, "Number of newest checkpoints", 1, UINT32_MAX).show_default();
  command.integer("--timeout-ms", &own->timeout_ms, "Time to wait for each node", 1, 600'000);
  add_admin_options(command);
  command.json_flag(&own->json);
}

}  // namespace lockstep
