// SPDX-License-Identifier: Apache-2.0
#include "bench/instructions/workload.hpp"
#include "bench/ledger/wallet_payments.hpp"

namespace lockstep::bench {

ServedWorkload payment_workload() {
  return {
      .application = application<wallets::Wallet>(), .request = fund_then_pay, .setup_requests = ledger::load_accounts};
}

}  // namespace lockstep::bench
