import late
from celery import Celery

app = Celery("late")
app.conf.task_default_queue = "late"
for function in (late.fail, late.hold, late.bystand):
    app.task(function, name=function.__name__)
