//! `starling cluster status --tasks`.

use crate::exit::Outcome;
use crate::output;
use crate::table::{Align, Cell, Table};
use starling_admin::client::{Client, read};
use starling_api::tasks::{TaskState, TasksView};

pub(super) async fn show(client: &Client, as_json: bool) -> anyhow::Result<Outcome> {
    let answer = client.get_json("/v1/tasks").await?;
    if as_json {
        output::write_json(&answer)?;
    } else {
        output::write_styled(&render(&read(&answer)?, output::has_colours()))?;
    }
    Ok(Outcome::Done)
}

fn render(TasksView { node, tasks }: &TasksView<String>, colours: bool) -> String {
    let mut table = Table::new([
        ("TASK", Align::Left),
        ("STATE", Align::Left),
        ("SINCE", Align::Right),
        ("DETAIL", Align::Left),
    ]);
    for task in tasks {
        table.push([
            task.name.as_str().into(),
            Cell::coloured(task.state.to_string(), colour(task.state).filter(|_| colours)),
            format!("{:.1} s", task.since_seconds).into(),
            task.detail.as_deref().unwrap_or("-").into(),
        ]);
    }
    format!("background tasks of {node}\n\n{}", table.render())
}

fn colour(state: TaskState) -> Option<u8> {
    match state {
        TaskState::Running => Some(32),
        TaskState::Waiting => Some(33),
        TaskState::Failed => Some(31),
        TaskState::Idle | TaskState::Unknown => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_api::tasks::TaskView;
    use starling_types::NodeId;

    #[test]
    fn each_task_has_its_line() {
        let task = |name: &str, state, detail: Option<&str>| TaskView {
            name: name.into(),
            state,
            since_seconds: 12.34,
            detail: detail.map(str::to_owned),
        };
        let tasks = vec![
            task("handoff", TaskState::Waiting, Some("node-2")),
            task("scrubbing", TaskState::Idle, None),
        ];
        let node = NodeId::new("node-1").expect("valid");
        let page = render(&TasksView { node, tasks }, false);
        let lines: Vec<&str> = page.lines().map(str::trim_end).collect();
        assert_eq!(lines[0], "background tasks of node-1");
        assert_eq!(lines[3], "handoff    waiting  12.3 s  node-2");
        assert_eq!(lines[4], "scrubbing  idle     12.3 s  -");
    }
}
