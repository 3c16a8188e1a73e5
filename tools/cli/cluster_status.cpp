// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/cluster_status.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>
#include <set>
#include <tuple>
#include <utility>

#include "server/admin/admin_server.hpp"

namespace lockstep {
namespace {

using nlohmann::json;

/// Of one whose journal is being mended: it gives no vote.
constexpr std::string_view repairing_role = "repairing";

std::uint64_t number_in(const json& page, const char* key) {
  const auto found = page.find(key);
  return found == page.end() || !found->is_number_unsigned() ? 0 : found->get<std::uint64_t>();
}

std::string text_in(const json& page, const char* key) {
  const auto found = page.find(key);
  return found == page.end() || !found->is_string() ? std::string() : found->get<std::string>();
}

bool is_set(const json& page, const char* key) {
  const auto found = page.find(key);
  return found != page.end() && found->is_boolean() && found->get<bool>();
}

void read_members(const json& cluster, ClusterRow& row) {
  const auto listed = cluster.find("members");
  if (listed == cluster.end() || !listed->is_array()) return;
  for (const json& entry : *listed) {
    if (!entry.is_object()) continue;
    KnownMember known{.node = number_in(entry, "node"),
                      .address = text_in(entry, "address"),
                      .role = text_in(entry, "role"),
                      .durable_batch = {},
                      .catch_up = text_in(entry, "catch_up"),
                      .differs_at = number_in(entry, "differs_at")};
    if (entry.contains("durable_batch")) known.durable_batch = number_in(entry, "durable_batch");
    row.members.push_back(std::move(known));
  }
}

/// Of a member that has nothing to say but how far its journal is mended.
std::string repair_note(const json& repairing) {
  if (number_in(repairing, "gaps") == 0) return "repairing its journal: " + text_in(repairing, "doing");
  return fmt::format(
      "repairing: batches {} to {} are missing in its journal, {} of them are here, {} holes are left; {}",
      number_in(repairing, "first_batch"), number_in(repairing, "last_batch"), number_in(repairing, "fetched_batches"),
      number_in(repairing, "gaps"), text_in(repairing, "doing"));
}

void read_notes(const json& page, const json& cluster, ClusterRow& row) {
  if (const auto repairing = cluster.find("repairing"); repairing != cluster.end() && repairing->is_object())
    row.notes.push_back(repair_note(*repairing));
  if (is_set(page, "failed")) row.notes.push_back("FAILED: " + text_in(page, "failure"));
  if (const auto fenced = page.find("fenced"); fenced != page.end() && fenced->is_object()) {
    row.fenced_at = number_in(*fenced, "at_batch");
    row.notes.push_back(
        fmt::format("FENCED: its state was not the majority's at batch {}; it stores and votes, and "
                    "executes nothing until it is mended: lockstep cluster unfence --data {}",
                    *row.fenced_at, text_in(page, "data")));
  }
  if (page.contains("halted"))
    row.notes.push_back(
        fmt::format("HALTED before a message that crashes its program; it stores and votes. Once that "
                    "is mended: lockstep cluster unfence --data {}",
                    text_in(page, "data")));
  if (is_set(cluster, "lacks_space")) row.notes.emplace_back("no space left for its journal");
  if (is_set(cluster, "recovering"))
    row.notes.emplace_back("limbo: it gives no vote until the leader has brought it up to date");
  if (is_set(cluster, "installing")) row.notes.emplace_back("installs a snapshot");
  if (const std::uint64_t to = number_in(cluster, "transferring_to"); to != 0)
    row.notes.push_back(fmt::format("hands over to node {}", to));
}

const KnownMember* find_known(const std::vector<KnownMember>& members, std::uint64_t node) {
  const auto found = std::ranges::find(members, node, &KnownMember::node);
  return found == members.end() ? nullptr : &*found;
}

/// Whose word counts: who leads in the newest term, else who knows most.
const ClusterRow* best_witness(const std::vector<ClusterRow>& rows) {
  const ClusterRow* best = nullptr;
  const auto rank = [](const ClusterRow& row) {
    return std::tuple(row.role == "leader" ? row.term : 0, row.term, row.committed_batch);
  };
  for (const ClusterRow& row : rows)
    if (!row.error && !row.members.empty() && (best == nullptr || rank(row) > rank(*best))) best = &row;
  return best;
}

/// What the others know of one that differs, be it that it cannot be asked.
void note_differing(ClusterPicture& picture) {
  for (ClusterRow& row : picture.rows) {
    for (const ClusterRow& other : picture.rows) {
      const KnownMember* const known = other.node == row.node ? nullptr : find_known(other.members, row.node);
      if (known == nullptr || known->differs_at == 0) continue;
      row.notes.push_back(fmt::format("node {} saw it come to another state than the majority at batch {}", other.node,
                                      known->differs_at));
      break;
    }
  }
}

void note_leaders_word(ClusterRow& row, const ClusterRow& leader, const KnownMember& known) {
  if (row.node == leader.node) {
    row.lag = 0;
  } else if (known.durable_batch) {
    // One that has just started knows better than the leader what it has.
    row.lag = leader.last_batch - std::min(leader.last_batch, std::max(row.durable_batch, *known.durable_batch));
  }
  if (known.role != "learner") return;
  if (known.catch_up == "finished" || row.lag == 0)
    row.notes.emplace_back("has caught up: it may be promoted");
  else if (known.catch_up == "running")
    row.notes.emplace_back("is being brought up to date");
}

void add_those_not_asked(ClusterPicture& picture, const ClusterRow& witness) {
  std::vector<KnownMember> missing;
  for (const KnownMember& known : witness.members)
    if (std::ranges::find(picture.rows, known.node, &ClusterRow::node) == picture.rows.end()) missing.push_back(known);
  const auto is_silent = [](const ClusterRow& row) { return row.error && row.node == 0; };
  if (missing.size() == 1 && std::ranges::count_if(picture.rows, is_silent) == 1) {  // then it is that one
    ClusterRow& row = *std::ranges::find_if(picture.rows, is_silent);
    row.node = missing[0].node, row.address = missing[0].address, row.role = missing[0].role;
    return;
  }
  for (const KnownMember& known : missing) {
    ClusterRow row;
    row.node = known.node;
    row.address = known.address;
    row.role = known.role;
    row.error = Error{ErrorCode::incomplete, "not asked, or no answer; its admin address goes behind --admin"};
    picture.rows.push_back(std::move(row));
  }
}

void judge(ClusterPicture& picture) {
  const auto is = [&](ExitCode verdict, std::string reason) {
    picture.verdict = verdict;
    picture.reason = std::move(reason);
  };
  if (picture.roots.kind == HashVerdict::Kind::diverged)
    return is(ExitCode::different,
              fmt::format("members came to different states: equal up to batch {}, different at {}",
                          picture.roots.last_equal_batch, picture.roots.first_different_batch));
  if (picture.roots.kind == HashVerdict::Kind::incompatible) return is(ExitCode::incompatible, picture.roots.reason);
  // Its checkpoints are soon too old to be held against those of the others.
  for (const ClusterRow& row : picture.rows)
    if (row.fenced_at)
      return is(ExitCode::different, fmt::format("node {} came to another state than the majority at batch {}, and is "
                                                 "fenced",
                                                 row.node, *row.fenced_at));
  for (const ClusterRow& row : picture.rows)
    if (row.has_lost)
      return is(
          ExitCode::incomplete,
          fmt::format("node {} has lost what it acknowledged: stop it, and put a member with another number in its "
                      "place",
                      row.node));
  if (picture.voters == 0) return is(ExitCode::incomplete, "nobody answers that knows the members");
  if (2 * picture.replying <= picture.voters)
    return is(ExitCode::incomplete,
              fmt::format("{} of {} voters answer: no majority", picture.replying, picture.voters));
  if (picture.leader == 0) return is(ExitCode::incomplete, "nobody that answers leads");
  is(ExitCode::equal, {});
}

Result<ClusterRow> ask_member(const std::string& admin, int timeout_ms) {
  const auto at = LOCKSTEP_TRY(parse_admin_address(admin));
  const auto body = LOCKSTEP_TRY(admin_get(at, "/status", timeout_ms));
  return read_cluster_row(admin, body);
}

/// Who seems to have less on its disk than the leader was told may only have answered earlier, and is asked again.
void look_for_losses(std::vector<ClusterRow>& rows, int timeout_ms) {
  const ClusterRow* const best = best_witness(rows);
  if (best == nullptr || best->role != "leader") return;
  const ClusterRow leader = *best;
  for (ClusterRow& row : rows) {
    const KnownMember* const known = row.error ? nullptr : find_known(leader.members, row.node);
    if (known == nullptr || !known->durable_batch || row.durable_batch >= *known->durable_batch) continue;
    const auto again = ask_member(row.admin, timeout_ms);
    row.has_lost = !row.is_mended && again && !again->is_mended && again->node == row.node &&
                   again->term == leader.term && again->durable_batch < *known->durable_batch;
  }
}

}  // namespace

Result<ClusterRow> read_cluster_row(const std::string& admin, const std::string& body) {
  const json page = json::parse(body, nullptr, false);
  if (!page.is_object() || text_in(page, "schema") != "lockstep.status/1")
    return fail(ErrorCode::incomplete, "the answer is not a lockstep.status/1 page");
  const auto cluster = page.find("cluster");
  if (cluster == page.end() || !cluster->is_object())
    return fail(ErrorCode::incomplete, "the node is no member of a cluster");
  ClusterRow row;
  row.admin = admin;
  row.node = number_in(*cluster, "node");
  row.address = text_in(*cluster, "peers");
  row.role = text_in(*cluster, "role");
  row.is_mended = row.role == repairing_role || is_set(*cluster, "recovering");
  row.build = text_in(*cluster, "build");
  row.term = number_in(*cluster, "term");
  row.leader = number_in(*cluster, "leader");
  row.last_batch = number_in(*cluster, "last_batch");
  row.durable_batch = number_in(*cluster, "durable_batch");
  row.committed_batch = number_in(*cluster, "committed_batch");
  row.applied_batch = number_in(*cluster, "applied_batch");
  read_members(*cluster, row);
  read_notes(page, *cluster, row);
  if (row.role == repairing_role) return row;
  if (row.members.empty()) return row;  // it has just started
  if (const KnownMember* const self = find_known(row.members, row.node); self == nullptr) {
    row.role = "no member";
  } else if (self->role != "voter") {
    row.role = self->role;
  }
  return row;
}

ClusterPicture make_picture(std::vector<ClusterRow> rows, const std::vector<HashSide>& sides) {
  ClusterPicture picture;
  picture.rows = std::move(rows);
  picture.roots = compare_hashes(sides, std::nullopt);
  if (const ClusterRow* const best = best_witness(picture.rows); best != nullptr) {
    const ClusterRow witness = *best;
    const bool leads = witness.role == "leader";
    if (leads) picture.leader = witness.node;
    std::set<std::uint64_t> counted;
    for (ClusterRow& row : picture.rows) {
      const KnownMember* const known = row.error ? nullptr : find_known(witness.members, row.node);
      if (known == nullptr) continue;
      if (leads) note_leaders_word(row, witness, *known);
      if (known->role == "voter" && row.role != repairing_role && counted.insert(row.node).second) ++picture.replying;
    }
    for (const KnownMember& known : witness.members) picture.voters += known.role == "voter" ? 1U : 0U;
    add_those_not_asked(picture, witness);
  }
  note_differing(picture);
  std::ranges::sort(picture.rows, {},
                    [](const ClusterRow& row) { return std::pair(row.node == 0 ? UINT64_MAX : row.node, row.admin); });
  judge(picture);
  return picture;
}

ClusterPicture look_at_cluster(const std::vector<std::string>& admins, int timeout_ms) {
  std::vector<ClusterRow> rows;
  std::vector<HashSide> sides;
  for (const std::string& admin : admins) {
    Result<ClusterRow> row = ask_member(admin, timeout_ms);
    if (!row) {
      ClusterRow silent;
      silent.admin = admin;
      silent.error = row.error();
      rows.push_back(std::move(silent));
      continue;
    }
    HashSide side = load_hash_side(admin, timeout_ms);
    if (!side.error) {
      row->checkpoint = side.checkpoints.back();
      if (!row->fenced_at) sides.push_back(std::move(side));
    }
    rows.push_back(std::move(*row));
  }
  look_for_losses(rows, timeout_ms);
  return make_picture(std::move(rows), sides);
}

}  // namespace lockstep
