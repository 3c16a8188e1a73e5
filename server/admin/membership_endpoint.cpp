// SPDX-License-Identifier: Apache-2.0
#include "server/admin/membership_endpoint.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <initializer_list>
#include <string_view>
#include <thread>
#include <utility>

#include "base/decimal.hpp"
#include "base/json_text.hpp"

namespace lockstep::cluster {

namespace {

using Kind = MembershipRequest::Kind;
using Outcome = MembershipReply::Outcome;
using Parameters = std::map<std::string, std::string>;

constexpr std::pair<std::string_view, Kind> verbs[] = {
    {"add", Kind::add}, {"promote", Kind::promote}, {"remove", Kind::remove}, {"transfer", Kind::transfer}};

std::string print(std::uint64_t request_id, const MembershipReply& reply) {
  return json_text(nlohmann::json{{"schema", "lockstep.cluster.change/1"},
                                  {"change", request_id},
                                  {"outcome", outcome_name(reply.outcome)},
                                  {"message", reply.message},
                                  {"leader", reply.leader},
                                  {"batch", reply.index}});
}

Result<consensus::NodeId> parse_node_id(const Parameters& parameters, const std::string& name, bool may_be_missing) {
  const auto found = parameters.find(name);
  if (found == parameters.end() && may_be_missing) return 0;
  const auto node = found == parameters.end() ? std::nullopt : parse_decimal<std::uint32_t>(found->second);
  if (!node || *node == 0 || *node > 63)
    return fail(ErrorCode::usage, fmt::format("{} must be a member ID from 1 to 63", name));
  return *node;
}

}  // namespace

std::string_view outcome_name(Outcome outcome) {
  constexpr std::string_view names[] = {"waiting", "done", "rejected", "not_leader", "unknown"};
  return names[static_cast<std::size_t>(outcome)];
}

Result<MembershipRequest> read_membership_request(const std::string& verb, const Parameters& parameters) {
  const auto* const known = std::ranges::find(verbs, verb, &std::pair<std::string_view, Kind>::first);
  if (known == std::end(verbs))
    return fail(ErrorCode::usage, fmt::format("unknown operation '{}'; use add, promote, remove or transfer", verb));
  MembershipRequest request;
  request.kind = known->second;
  const bool is_transfer = request.kind == Kind::transfer;
  for (const auto& [name, value] : parameters) {
    const bool fits = name == (is_transfer ? "to" : "node") || (name == "address" && request.kind == Kind::add) ||
                      (name == "below_three" && request.kind == Kind::remove);
    if (!fits) return fail(ErrorCode::usage, fmt::format("{} takes no parameter '{}'", verb, name));
  }
  request.node = LOCKSTEP_TRY(parse_node_id(parameters, is_transfer ? "to" : "node", is_transfer));
  if (const auto address = parameters.find("address"); address != parameters.end()) request.address = address->second;
  if (const auto forced = parameters.find("below_three"); forced != parameters.end()) {
    if (forced->second != "yes") return fail(ErrorCode::usage, "below_three must be 'yes'");
    request.below_three = true;
  }
  return request;
}

std::string handle_membership_request(MembershipChanger& changer, const std::string& verb,
                                      const Parameters& parameters) {
  const auto reject = [](std::string why) { return print(0, {Outcome::rejected, std::move(why), 0, 0}); };
  if (verb.empty()) {
    const std::uint64_t last = changer.last();
    return print(last, changer.reply(last).value_or(MembershipReply{}));
  }
  auto request = read_membership_request(verb, parameters);
  if (!request) return reject(request.error().message);
  const auto request_id = changer.post(std::move(*request));
  if (!request_id) return reject(request_id.error().message);
  constexpr int step_ms = 5;
  for (int waited_ms = 0; waited_ms < membership_wait_ms; waited_ms += step_ms) {
    const auto reply = changer.reply(*request_id);
    if (!reply || reply->outcome != Outcome::waiting) break;
    std::this_thread::sleep_for(std::chrono::milliseconds(step_ms));
  }
  return print(*request_id,
               changer.reply(*request_id)
                   .value_or(MembershipReply{Outcome::unknown,
                                             "a newer change overwrote this result; check 'cluster status'", 0, 0}));
}

}  // namespace lockstep::cluster
