// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <string>

#include "base/json_text.hpp"
#include "commands.hpp"
#include "order_book.hpp"

namespace matching {
namespace {

using Levels = flatbuffers::Vector<const DepthLevel*>;

std::string cells(const Levels& levels, flatbuffers::uoffset_t at) {
  if (at >= levels.size()) return fmt::format("{:>8} {:>12} {:>14}", "", "", "");
  const DepthLevel& level = *levels.Get(at);
  return fmt::format("{:>8} {:>12} {:>14}", level.orders(), level.quantity(), Price(level.price()).to_string());
}

std::string text_of(const Depth& depth) {
  std::string text = fmt::format("{:>8} {:>12} {:>14}   {:>8} {:>12} {:>14}\n", "orders", "quantity", "bid", "orders",
                                 "quantity", "ask");
  const auto rows = std::max(depth.bids()->size(), depth.asks()->size());
  for (flatbuffers::uoffset_t i = 0; i < rows; ++i)
    text += fmt::format("{}   {}\n", cells(*depth.bids(), i), cells(*depth.asks(), i));
  text += fmt::format("{} orders, {} reports{}\n", depth.orders(), depth.reports(), depth.halted() ? ", halted" : "");
  return text;
}

nlohmann::json json_of(const Levels& levels) {
  nlohmann::json json = nlohmann::json::array();
  for (const DepthLevel* level : levels)
    json.push_back(
        {{"price", Price(level->price()).to_string()}, {"quantity", level->quantity()}, {"orders", level->orders()}});
  return json;
}

std::string json_of(const Depth& depth) {
  return lockstep::json_object_text({{"schema", "matching.depth/1"},
                                     {"bids", json_of(*depth.bids())},
                                     {"asks", json_of(*depth.asks())},
                                     {"orders", depth.orders()},
                                     {"reports", depth.reports()},
                                     {"halted", depth.halted()},
                                     {"position", flatbuffers::GetString(depth.position())}});
}

int print_depth(const BookOptions& at, std::uint32_t levels, bool json) {
  auto client = connect(at.connect);
  if (!client) return report(client.error());
  const auto reply = client->request<GetDepth>(lockstep::ref<OrderBook>(at.symbol), levels);
  if (!reply && reply.error().trap == lockstep::TrapKind::no_actor)
    return report({lockstep::ErrorCode::io, fmt::format("book {} has not received any messages", at.symbol)});
  if (!reply) return report({lockstep::ErrorCode::io, reply.error().message});
  const Depth* const depth = reply->as<Depth>();
  if (depth == nullptr) return report({lockstep::ErrorCode::io, "unexpected reply from the node: expected Depth"});
  fmt::print("{}", json ? json_of(*depth) + "\n" : text_of(*depth));
  return 0;
}

}  // namespace

int depth_command(int argc, char** argv) {
  lockstep::cli::Parser parser("Print the best prices of a node's book", "matching_engine depth");
  lockstep::cli::Command command = parser.root();
  BookOptions at;
  std::uint32_t levels = 5;
  bool json = false;
  at.add_to(command);
  command.integer("--levels", &levels, "Number of price levels per side", 1, max_depth_levels)
      .show_range(fmt::format("UINT in [1 - {}]", max_depth_levels))
      .show_default();
  command.json_flag(&json);
  return parse_and_run(parser, argc, argv, [&] { return print_depth(at, levels, json); });
}

}  // namespace matching
