// SPDX-License-Identifier: Apache-2.0
#include "server/node/file_saver.hpp"

#include "base/log.hpp"

namespace lockstep {

FileSaver::FileSaver(const NodeEnvironment& env, StateMachine& state)
    : checkpoints_(state.checkpoints()), markers_(state.crash_markers()) {
  const bool executes = !state.halted_before() && !state.fence();
  if (const auto detached = markers_.detach(env.disk(), env.config.data, executes); !detached)
    log(LogLevel::warning, "node",
        "{}; the executors must write their crash markers directly to the file, so a stalled disk will block them",
        detached.error().message);
  thread_.emplace("file-saver", std::chrono::milliseconds(10), [this] { save(); });
  checkpoints_.defer_writes([this] { thread_->wake(); });
}

FileSaver::~FileSaver() {
  checkpoints_.defer_writes({});
  thread_.reset();
  save();
}

void FileSaver::save() {
  markers_.save();
  checkpoints_.save();
}

}  // namespace lockstep
