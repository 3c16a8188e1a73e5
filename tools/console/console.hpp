// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Serves the web console under /ui/ (docs/guides/console.md). Each query under /ui/api/ runs one read-only command of
/// this executable and returns its JSON. The caller must check the token. Thread-safe.

#include <string>
#include <vector>

#include "server/admin/http.hpp"
#include "server/config/config.hpp"
#include "tools/console/jobs.hpp"

namespace lockstep::console {

/// The data that a console shows.
struct Subject {
  std::string data;
  /// On a running node: the admin addresses of the cluster's members. If `is_offline`: the data directories to compare,
  /// starting with `data`.
  std::vector<std::string> replicas = {};
  bool is_offline = false;
  std::uint32_t node = 0;  ///< 0 unless the node is a cluster member.
  std::string releases = {};
  std::string token_file = {};
  std::string ca_file = {};

  [[nodiscard]] static Subject of(const NodeConfig& config);
};

/// Fails, and says how to rebuild, if this build has no web files.
[[nodiscard]] Result<void> require_assets();

class Console {
 public:
  explicit Console(Subject subject) : subject_(std::move(subject)) {}

  /// Answers an HTTP request for a console file or query. `admin` is the node's own admin address.
  [[nodiscard]] HttpResponse answer(const HttpRequest& request, const std::string& admin);
  /// See Jobs::set_suspended().
  void set_suspended(bool is_suspended) { jobs_.set_suspended(is_suspended); }

 private:
  [[nodiscard]] HttpResponse info() const;

  const Subject subject_;
  Jobs jobs_;
};

}  // namespace lockstep::console
