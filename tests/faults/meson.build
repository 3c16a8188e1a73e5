# SPDX-License-Identifier: Apache-2.0
# Fault-injection campaigns for the journal. `./dev test --all` runs a sample of the cases, and `./dev torture` runs all.
campaign_lib = static_library('campaign', 'campaign.cpp', dependencies: [journal_dep, fakes_dep, pch_dep])
campaign_dep = declare_dependency(link_with: campaign_lib, dependencies: [journal_dep, fakes_dep])

campaigns = {
  'crash_states': [],
  'crash_steps': ['scenarios.cpp', 'snapshot_scenarios.cpp'],
  'corruption': [],
  'random_faults': [],
}
disk_campaigns = {}
foreach name, extra_sources : campaigns
  disk_campaigns += {name: executable(name, name + '.cpp', extra_sources, dependencies: [campaign_dep, pch_dep])}
  test(name, disk_campaigns[name], args: '--short', suite: 'campaign', timeout: 600)
endforeach
test('cases', python, args: [pytest, files('cases_test.py')], suite: 'source')
