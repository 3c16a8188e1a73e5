// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/member_discovery.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstdint>
#include <cstdlib>
#include <future>
#include <set>
#include <sstream>

#include "base/text.hpp"
#include "runtime/io/sockets.hpp"
#include "server/admin/admin_client.hpp"
#include "server/admin/unfence_api.hpp"
#include "tools/dev/running_dev.hpp"

namespace lockstep {
namespace {

using Statuses = std::vector<std::optional<NodeStatus>>;

/// Asks all nodes at once, so that those which hang cost one timeout together.
Statuses read_statuses(const std::vector<AdminAddress>& addresses, const Discovery& discovery) {
  std::vector<std::future<std::optional<NodeStatus>>> answers;
  for (const AdminAddress& at : addresses)
    answers.push_back(std::async(std::launch::async | std::launch::deferred, discovery.read_status, at));

  Statuses statuses;
  for (auto& answer : answers) statuses.push_back(answer.get());
  return statuses;
}

/// Returns how to reach an address that `informant` lists. Returns nullopt if there is no safe way.
std::optional<AdminAddress> safe_address(const std::string& listed, const AdminAddress& informant,
                                         const Discovery& discovery) {
  const auto parsed = parse_admin_address(listed);
  if (!parsed) return std::nullopt;
  if (informant.uses_tls || is_loopback(parsed->endpoint)) return AdminAddress(parsed->endpoint, informant.uses_tls);
  if (discovery.has_own_authority) return AdminAddress(parsed->endpoint, /*tls=*/true);
  return std::nullopt;
}

std::string peer_address_of(std::uint64_t node, const NodeStatus::Cluster& view) {
  const auto found = std::ranges::find(view.members, node, &NodeStatus::Member::node);
  return found == view.members.end() ? "" : found->address;
}

/// An address may be out of date, and then belong to another cluster, even one with the same name.
bool is_member_of(const NodeStatus::Cluster& view, const NodeStatus::Cluster& found) {
  const std::string expected = peer_address_of(found.node, view);
  const std::string claimed = peer_address_of(found.node, found);  // Empty while the node starts.
  return found.name == view.name && !expected.empty() && (claimed.empty() || claimed == expected);
}

/// The search from the first named node that knows the membership.
class MemberSearch {
 public:
  MemberSearch(const std::vector<AdminAddress>& named, const Discovery& discovery)
      : discovery_(discovery), named_(named), statuses_(read_statuses(named, discovery)), members_(named) {}

  std::vector<AdminAddress> run() && {
    const auto knows_members = [](const std::optional<NodeStatus>& status) {
      return status && !status->cluster.peers.empty() && !status->cluster.members.empty();
    };
    const auto informant = std::ranges::find_if(statuses_, knows_members);
    if (informant == statuses_.end()) return named_;
    view_ = informant->value().cluster;

    for (const auto& status : statuses_)
      if (status) reached_.insert(status->cluster.node);
    list_candidates(named_[static_cast<std::size_t>(informant - statuses_.begin())]);

    const Statuses answers = read_statuses(candidates_, discovery_);
    for (std::size_t i = 0; i != candidates_.size(); ++i) consider(candidates_[i], answers[i]);

    // A member that has answered at one address may be silent at another.
    const auto is_missing = [this](const NodeStatus::Member& member) { return !reached_.contains(member.node); };
    if (discovery_.silent == SilentMembers::keep && std::ranges::any_of(view_.members, is_missing))
      for (std::size_t i = 0; i != candidates_.size(); ++i)
        if (!answers[i]) members_.push_back(candidates_[i]);
    return std::move(members_);
  }

 private:
  [[nodiscard]] bool is_wanted(const NodeStatus::Member& member) const {
    return named_.size() == 1 || !reached_.contains(member.node);
  }

  /// The setting comes first, because it has the names that are in the members' certificates.
  void list_candidates(const AdminAddress& informant) {
    if (std::ranges::none_of(view_.members, [this](const auto& member) { return is_wanted(member); })) return;
    std::vector<std::string> listed = view_.admin_members;
    for (const NodeStatus::Member& member : view_.members)
      if (is_wanted(member)) listed.push_back(member.admin);

    std::set<std::string> seen;
    for (const AdminAddress& at : named_) seen.insert(at.endpoint.text());
    for (const std::string& text : listed) {
      auto at = safe_address(text, informant, discovery_);
      if (!at || !seen.insert(at->endpoint.text()).second) continue;

      at->public_key = view_.public_key;
      candidates_.push_back(*at);
    }
  }

  void consider(const AdminAddress& at, const std::optional<NodeStatus>& status) {
    if (!status || !is_member_of(view_, status->cluster)) return;

    const std::uint64_t node = status->cluster.node;
    const bool replaces_named = named_.size() == 1 && node == view_.node && !has_replaced_named_;
    if (replaces_named) {
      members_.front() = at;
      has_replaced_named_ = true;
    } else if (reached_.insert(node).second) {
      members_.push_back(at);
    }
  }

  const Discovery& discovery_;
  const std::vector<AdminAddress>& named_;
  const Statuses statuses_;  // Of named_.
  std::vector<AdminAddress> members_;
  NodeStatus::Cluster view_;
  std::set<std::uint64_t> reached_;
  std::vector<AdminAddress> candidates_;
  bool has_replaced_named_ = false;
};

std::optional<NodeStatus> read_status_briefly(const AdminAddress& at) {
  // The command itself waits longer for a named member.
  const int timeout_ms = std::min(default_timeout_ms(2000), 5000);
  const Result<std::string> page = admin_get(at, "/status", timeout_ms);
  if (!page && page.error().code == ErrorCode::unsupported) fmt::print(stderr, "warning: {}\n", page.error().message);

  const auto status = decode_status(page.value_or(""));
  return status ? std::optional(*status) : std::nullopt;
}

Result<std::vector<std::string>> admins_in_variable(std::string text) {
  std::ranges::replace(text, ',', ' ');
  std::istringstream words(text);
  std::vector<std::string> admins;
  for (std::string word; words >> word;) {
    if (const auto parsed = parse_admin_address(word); !parsed)
      return fail(ErrorCode::usage, "LOCKSTEP_ADMIN: " + parsed.error().message);
    admins.push_back(word);
  }
  if (admins.empty()) return fail(ErrorCode::usage, "--admin is required, because LOCKSTEP_ADMIN is empty");
  return admins;
}

Result<std::vector<std::string>> admins_of_dev() {
  const auto clusters = find_dev_clusters();
  if (clusters.empty())
    return fail(ErrorCode::usage,
                "cannot find a cluster; pass the admin address of any member with --admin HOST:PORT, or set "
                "LOCKSTEP_ADMIN");

  const auto choice = [](const auto& each) {
    return fmt::format("--admin {} for {}", each.second.front(), each.first);
  };
  if (clusters.size() > 1)
    return fail(ErrorCode::usage, "several clusters of `dev` are running; pass " + join(clusters, ", or ", choice));

  fmt::print(stderr, "note: using the cluster of `dev` in {}\n", clusters.begin()->first);
  return clusters.begin()->second;
}

Result<std::vector<std::string>> given_or_default_texts(const std::vector<std::string>& given) {
  if (!given.empty()) return given;
  if (const char* const text = std::getenv("LOCKSTEP_ADMIN")) return admins_in_variable(text);
  return admins_of_dev();
}

}  // namespace

std::vector<AdminAddress> discover_members(const std::vector<AdminAddress>& named, const Discovery& discovery) {
  return MemberSearch(named, discovery).run();
}

Result<std::vector<AdminAddress>> given_or_default_admins(const std::vector<std::string>& given) {
  std::vector<AdminAddress> named;
  for (const std::string& text : LOCKSTEP_TRY(given_or_default_texts(given))) {
    const AdminAddress at = LOCKSTEP_TRY(parse_named_address(text));
    named.push_back(at);
  }
  return named;
}

Result<std::vector<AdminAddress>> find_members(const std::vector<std::string>& given, SilentMembers silent) {
  const std::vector<AdminAddress> named = LOCKSTEP_TRY(given_or_default_admins(given));
  return discover_members(named, {read_status_briefly, !admin_authority_file().empty(), silent});
}

Result<AdminAddress> find_leader_admin(const std::vector<std::string>& given) {
  const std::vector<AdminAddress> members = LOCKSTEP_TRY(find_members(given));
  const auto leads = [](const AdminAddress& at) {
    const auto status = read_status_briefly(at);
    return status && status->cluster.accepts_requests;
  };
  const auto leader = members.size() == 1 ? members.end() : std::ranges::find_if(members, leads);
  return leader == members.end() ? members.front() : *leader;
}

std::vector<std::string> address_texts(const std::vector<AdminAddress>& addresses) {
  std::vector<std::string> texts;
  for (const AdminAddress& at : addresses) texts.push_back(at.text());
  return texts;
}

Unfencer unfencer_for(std::vector<AdminAddress> members) {
  const std::size_t count = members.size();
  return {
      count,
      [members = std::move(members)](std::size_t address, const UnfenceParameters& parameters) -> Result<std::string> {
        const std::string query =
            join(parameters, "&", [](const auto& each) { return each.first + "=" + each.second; });
        return admin_post(members[address], "/cluster/unfence?" + query, default_timeout_ms(5000));
      }};
}

}  // namespace lockstep
