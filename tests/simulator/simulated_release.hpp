// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs the next release's migration on the simulator's thread instead of in a child process.

#include <functional>
#include <utility>

#include "server/upgrade/next_release.hpp"

namespace lockstep::testing {

class SimulatedRelease final : public NextRelease {
 public:
  using Migrate = std::function<Result<UpgradeMessage>(const MigrationTask&)>;

  /// `run` performs the migration. It can return ErrorCode::busy to simulate a migration that never finishes.
  explicit SimulatedRelease(Migrate run) : run_(std::move(run)) {}

  std::future<Result<UpgradeMessage>> start(Job job) override {
    promise_ = {};
    if (auto result = job(); result || result.error().code != ErrorCode::busy) promise_.set_value(std::move(result));
    return promise_.get_future();
  }
  Result<UpgradeMessage> migrate(const MigrationTask& task) override { return run_(task); }

 private:
  Migrate run_;
  std::promise<Result<UpgradeMessage>> promise_;
};

}  // namespace lockstep::testing
