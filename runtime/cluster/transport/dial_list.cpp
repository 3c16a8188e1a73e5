// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/transport/dial_list.hpp"

#include <algorithm>

namespace lockstep::cluster {

void DialList::set(const std::vector<io::Endpoint>& endpoints) {
  std::vector<Target> old = std::exchange(targets_, {});
  for (const io::Endpoint& at : endpoints) {
    const auto matches = [&](const Target& target) {
      return target.resolver.host() == at.host && target.port == at.port;
    };
    if (std::ranges::any_of(targets_, matches)) continue;
    const auto known = std::ranges::find_if(old, matches);
    targets_.push_back(known != old.end() ? std::move(*known) : Target{HostResolver(at.host, start_), at.port});
  }
}

Result<io::Endpoint> DialList::next(std::int64_t now_ns) {
  std::vector<io::Endpoint> all;
  for (Target& target : targets_) {
    if (now_ns >= target.lookup_at_ns) {
      target.lookup_at_ns = now_ns + lookup_interval_ns;
      target.resolver.refresh();
    }
    if (const HostAddresses& hosts = target.resolver.addresses())
      for (const std::string& host : *hosts) all.push_back({host, target.port});
    else if (all.empty() && &target == &targets_.back())
      return std::unexpected(hosts.error());
  }
  auto chosen =
      std::ranges::find_if(all, [&](const io::Endpoint& at) { return std::ranges::count(tried_, at.text()) == 0; });
  if (chosen == all.end()) {
    tried_.clear();
    chosen = all.begin();
  }
  tried_.push_back(chosen->text());
  return *chosen;
}

}  // namespace lockstep::cluster
