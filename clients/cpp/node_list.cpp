// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/node_list.hpp"

#include <algorithm>
#include <string>

#include "base/decimal.hpp"
#include "clients/cpp/socket.hpp"

namespace lockstep::client {

NodeList::NodeList(const NodeAddress& first, std::span<const NodeAddress> others) {
  add(first);
  for (const NodeAddress& address : others) add(address);
}

void NodeList::learn(std::string_view members) {
  constexpr std::size_t max_nodes = 256;
  while (members.contains('\n') && size() < max_nodes) {
    const std::string_view line = members.substr(0, members.find('\n'));
    members.remove_prefix(line.size() + 1);
    const std::size_t colon = line.rfind(':');
    if (colon == std::string_view::npos) continue;
    std::string_view host = line.substr(0, colon);
    if (host.starts_with('[') && host.ends_with(']')) host = host.substr(1, host.size() - 2);
    if (const auto port = parse_decimal<std::uint16_t>(line.substr(colon + 1)); port && !is_local(host))
      add({std::string(host), *port});
  }
}

void NodeList::add(const NodeAddress& address) {
  if (std::ranges::find(nodes_, address, &Node::address) != nodes_.end()) return;
  nodes_.push_back({address, HostResolver(address.host)});
  if (!is_local(address.host)) nodes_.back().resolver.refresh();
}

}  // namespace lockstep::client
